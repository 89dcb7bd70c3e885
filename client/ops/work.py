"""Describes spreads, jobs and rate limits alike for every tool. Names that clients have chosen are escaped in text."""

from itertools import batched
from typing import Any, Final

from ...core.text import format_name, printable
from ..durations import format_duration
from ..sansio.spread.formats import NO_PROGRESS, NO_RETURN, SHARDS_MAX, Failures, Paths, Phase
from ..sansio.work.job_record import NO_RESULT, JobRun, to_record_path
from ..sansio.work.jobs import JobStatus
from ..sansio.work.reading import LimitStatus, Work, get_kind, needs_attention
from ..sansio.work.spreads import Cause, Owner, SpreadStatus
from ..sansio.work.states import State
from .formatting import pluralize

TEXT_MAX: Final = 200
"""How many characters of a stored text are shown. A damaged record can have thousands."""

NAMES_PER_LINE: Final = 5

_SPREAD_REMEDIES: Final = {
    Cause.CAPACITY: "add replicas, or raise their `capacity`",
    Cause.UNRESPONSIVE: "restart what is unresponsive, or check its network; the shards move when their leases expire",
    Cause.STUCK: "read the replicas' logs, and look for a lease on or above the shards that is not a replica's",
}


def summarize(work: Work) -> str:
    """Say in one line why the work has its state."""
    if isinstance(work, JobStatus):
        return _summarize_job(work)
    if isinstance(work, SpreadStatus):
        return _summarize_spread(work)
    throttle, queue = work.throttle, work.throttle.queue
    waiting = f"{pluralize(queue.waiting, 'call')} waiting, for up to {format_duration(queue.longest)}"
    return f"{throttle.used} of {throttle.limit} used; {waiting}"


def advise(work: Work) -> str:
    """Say what to do, or return "" if nothing needs doing."""
    if isinstance(work, JobStatus):
        return _advise_on_job(work)
    if isinstance(work, LimitStatus):
        return "nothing, if the calls can wait this long; otherwise make fewer, or raise the limit"
    if work.state == State.STOPPED:
        return "start its replicas"
    if not work.is_listed and work.reports:
        return _advise_on_failure(*work.reports[0])
    if not work.is_listed:
        return "if this lasts, read the replicas' logs; the function that lists the shards may fail or hang"
    if work.cause in (None, Cause.STUCK) and work.state in (State.MOVING, State.UNOWNED) and _find_strangers(work):
        advice = "stop the holder that is not a replica; it may be a former one whose handlers have not ended"
        return advice if work.cause else f"if this lasts, {advice}"
    if work.cause is not None:
        return _SPREAD_REMEDIES[work.cause]
    if work.state == State.FAILING:
        return _advise_on_failure(*work.reports[0])
    return f"if this lasts, {_SPREAD_REMEDIES[Cause.STUCK]}" if work.state == State.MOVING else ""


def find_register(work: Work) -> tuple[str, ...] | None:
    """Return the register that keeps the work listed, until it is erased."""
    if isinstance(work, LimitStatus):
        return None
    return to_record_path(work.path) if isinstance(work, JobStatus) else Paths(work.path).plan


# --- jobs ------------------------------------------------------------------------------------------------------------


def _summarize_job(job: JobStatus) -> str:
    record, succeeded_ms = job.record, job.succeeded_ms
    parts = ["no success yet" if succeeded_ms is None else f"last success {_format_age(job.now_ms, succeeded_ms)} ago"]
    if record.failures and record.failure is not None:
        count = pluralize(record.failures, "failure") + ("" if succeeded_ms is None else " since")
        parts.append(f"{count} ({'latest: ' * (record.failures > 1)}{_quote(record.failure.error)})")
    if (running := record.running) is not None:
        silence = ", which is unresponsive," if job.is_unresponsive else ""
        parts.append(f"running on {_quote(running.holder)}{silence} for {_format_age(job.now_ms, running.started_ms)}")
    elif job.unrecorded_by:
        parts.append(f"{_quote(job.unrecorded_by)} has started it without recording the run")
    elif job.state == State.OVERDUE and not record.failures:
        parts.append("no host has recorded a start since")
    return "; ".join(parts)


def _advise_on_job(job: JobStatus) -> str:
    record = job.record
    if job.is_unresponsive and record.running is not None:
        return f"check whether {_quote(record.running.holder)} was killed or cut off; its lease will expire"
    if job.state == State.OVERDUE and record.running is not None:
        return f"check whether the run on {_quote(record.running.holder)} hangs, and if so, stop it"
    if job.unrecorded_by:
        return "give the job `overdue_after` or --overdue-after on every host, and check that they log no failed writes"
    if job.state in (State.OVERDUE, State.FAILED) and record.failures and record.failure is not None:
        advice = f"read the log of {_quote(record.failure.holder)}"
        is_silent = job.now_ms - record.failure.started_ms > record.overdue_after_ms
        return f"{advice}, and check that the scheduler still starts the job" if is_silent else advice
    if job.state == State.OVERDUE:
        return (
            "check that the scheduler still starts it, that its command exists, "
            "and that it still has `overdue_after` or --overdue-after"
        )
    return ""


def describe_run(run: JobRun, now_ms: int) -> str:
    text = f"{_quote(run.holder)}, started {_format_age(now_ms, run.started_ms)} ago"
    if run.error == NO_RESULT:
        return f"{text}; it was killed or cut off, and left no result"
    took = "" if run.took_ms is None else f", took {format_duration(run.took_ms / 1000)}"
    return f"{text}{took}: {_quote(run.error)}" if run.error else text + took


# --- spreads ---------------------------------------------------------------------------------------------------------


def _summarize_spread(spread: SpreadStatus) -> str:
    if spread.state == State.STOPPED:
        return "no replica is running"
    if not spread.is_listed:
        failures = [f"; failing {describe_failures(report, spread.clock_ms)}" for _, report in spread.reports[:1]]
        return "".join(["no replica has listed its shards", *failures])
    text, replicas = f"{spread.owned} of {pluralize(spread.shards, 'shard')} owned", spread.replicas
    if spread.cause == Cause.CAPACITY:
        takers = [
            each.data for each in replicas if each.is_responsive and each.data and each.data.phase != Phase.LEAVING
        ]
        if (capacity := sum(data.capacity for data in takers)) < spread.shards:
            text += f"; {pluralize(len(takers), 'replica')} {_have(len(takers))} capacity for {capacity}"
        else:
            text += "; the replicas that list the others are full"
    elif spread.cause == Cause.UNRESPONSIVE:
        first, *others = [each.holder for each in spread.owners if not each.is_responsive and each.load] or [
            "a replica"
        ]
        text += (
            f"; {_quote(first)} and {len(others)} more are unresponsive"
            if others
            else f"; {_quote(first)} is unresponsive"
        )
    elif spread.cause == Cause.STUCK:
        text += "; the others are not being handed over"
    else:
        text += f" by {pluralize(len(replicas), 'replica')}"
    if strangers := _find_strangers(spread):
        text += f"; {_quote(strangers[0].holder)} holds {strangers[0].load} but is not a replica"
    if handlers := [report for _, report in spread.reports if report.handlers]:
        text += f"; {pluralize(spread.failing, 'handler')} failing, {describe_failures(handlers[0], spread.clock_ms)}"
    if lists := [report for _, report in spread.reports if report.is_about_list]:
        text += f"; {pluralize(len(lists), 'replica')} failing, {describe_failures(lists[0], spread.clock_ms)}"
    return text


def _advise_on_failure(owner: Owner, report: Failures) -> str:
    holder = _quote(owner.holder)
    if report.error == NO_PROGRESS:
        return f"read the log of {holder}, and see where its handler is stuck, for example with `py-spy dump`"
    if report.error == NO_RETURN:
        return f"give the function that lists the shards a timeout, and restart {holder}"
    if not report.error:
        return "a handler with nothing left to do must wait in `shard.sleep` instead of returning"
    return f"find the {'error' if report.is_about_list else 'traceback'} in the log of {holder}"


def _find_strangers(spread: SpreadStatus) -> list[Owner]:
    return [each for each in spread.owners if each.data is None and each.is_responsive]


def describe_failures(report: Failures, clock_ms: int) -> str:
    """Describe a report's example."""
    what = _quote(report.error) if report.error else "returns early"
    where = f"shard {format_name(report.shard)[:TEXT_MAX]}" if report.shard else "the list's function"
    return f"for up to {_format_age(clock_ms, report.since_ms)}: {what} in {where}"


def describe_unowned(spread: SpreadStatus) -> str:
    """Name the shards without an owner, and count those whose names are not known."""
    lines = [", ".join(batch) for batch in batched(map(format_name, spread.unowned), NAMES_PER_LINE, strict=False)]
    names = ",\n  ".join(lines)
    rest = spread.shards - spread.owned - len(spread.unowned)
    return f"{names} and {rest} more" if rest else names


def describe_owner(owner: Owner) -> str:
    if not owner.is_responsive:
        return "unresponsive"
    return "not a replica" if owner.data is None else owner.data.phase.name.lower()


def get_capacity(owner: Owner) -> int | None:
    return None if owner.data is None or owner.data.capacity >= SHARDS_MAX else owner.data.capacity


def _have(count: int) -> str:
    return "has" if count == 1 else "have"


def _format_age(now_ms: int, then_ms: int) -> str:
    return format_duration(_get_age(now_ms, then_ms))


def _get_age(now_ms: int, then_ms: int) -> float:
    return max(0, now_ms - then_ms) / 1000


def _quote(text: str) -> str:
    return printable(text[:TEXT_MAX])


# --- JSON ------------------------------------------------------------------------------------------------------------


def serialize_work(work: Work) -> dict[str, Any]:
    """Return the JSON form, in which times are in seconds. The details are under the key that `kind` names."""
    return {
        "kind": get_kind(work),
        "namespace": work.namespace,
        "name": "/".join(work.path),
        "path": list(work.path),
        "state": work.state.value,
        "needs_attention": needs_attention(work),
        "details": summarize(work),
        "remedy": advise(work) or None,
        "job": _serialize_job(work) if isinstance(work, JobStatus) else None,
        "spread": _serialize_spread(work) if isinstance(work, SpreadStatus) else None,
        "limit": _serialize_limit(work) if isinstance(work, LimitStatus) else None,
    }


def _serialize_job(job: JobStatus) -> dict[str, Any]:
    def serialize(run: JobRun | None) -> dict[str, Any] | None:
        if run is None:
            return None
        took = None if run.took_ms is None else run.took_ms / 1000
        started_ago = _get_age(job.now_ms, run.started_ms)
        holder, error = [text.encode(errors="replace").decode() for text in (run.holder, run.error)]  # lone surrogates
        return {"holder": holder, "started_ago": started_ago, "took": took, "error": error or None}

    record = job.record
    return {
        "overdue_after": record.overdue_after_ms / 1000,
        "overdue_in": (job.due_ms - job.now_ms) / 1000,
        "failures": record.failures,
        "running": serialize(record.running),
        "last_success": serialize(record.success),
        "last_failure": serialize(record.failure),
    }


def _serialize_spread(spread: SpreadStatus) -> dict[str, Any]:
    def serialize(owner: Owner) -> dict[str, Any]:
        report, example, list_failure = owner.failures, None, None
        if report is not None and report.count:
            failing_for = _get_age(spread.clock_ms, report.since_ms)
            if report.is_about_list:
                list_failure = {"error": report.error, "failing_for": failing_for}
            else:
                example = {"shard": list(report.shard), "error": report.error or None, "failing_for": failing_for}
        return {
            "holder": owner.holder,
            "state": describe_owner(owner),
            "shards": owner.load,
            "capacity": get_capacity(owner),
            "failing": None if report is None else report.handlers,
            "example": example,
            "list_failure": list_failure,
        }

    return {
        "shards": spread.shards,
        "owned": spread.owned,
        "unowned": list(map(list, spread.unowned)),
        "failing": spread.failing,
        "cause": spread.cause and spread.cause.value,
        "replicas": list(map(serialize, spread.owners)),
    }


def _serialize_limit(limit: LimitStatus) -> dict[str, Any]:
    throttle, queue = limit.throttle, limit.throttle.queue
    return {"limit": throttle.limit, "used": throttle.used, "waiting": queue.waiting, "longest": queue.longest}
