"""Prints spreads, jobs and rate limits for `ls --work`, `show` and `top`."""

import argparse
from collections.abc import Iterator
from typing import Final

from ..client.ops.work import (
    advise,
    describe_failures,
    describe_owner,
    describe_run,
    describe_unowned,
    find_register,
    get_capacity,
    serialize_work,
    summarize,
)
from ..client.sansio.work.jobs import JobStatus
from ..client.sansio.work.reading import Reading, Work, get_kind
from ..client.sansio.work.spreads import Owner, SpreadStatus
from ..client.sync.work_reader import WorkReader
from .connection import connect_client
from .names import format_path, list_readings, matches_search
from .options import describe_scope, get_command_name, recommend_here
from .output import format_duration, print_error, print_list, printable
from .tables import format_table

HEADER: Final = "NAMESPACE KIND NAME STATE DETAILS".split()
OWNER_HEADER: Final = "HOLDER STATE SHARDS CAPACITY FAILING".split()


def list_work(options: argparse.Namespace) -> int:
    with connect_client(options) as client:
        reading = WorkReader(client, "" if options.all else options.namespace).read()
    texts = list_readings(options.search or "")
    found = [work for work in reading.work if matches_search(texts, work.path)]
    shown = found[: options.limit]
    code = print_list(
        options,
        "work",
        map(serialize_work, shown),
        HEADER,
        ([work.namespace, get_kind(work), format_path(work.path), work.state.value, summarize(work)] for work in shown),
        empty_message=(
            f"no {'matching ' if options.search else ''}spreads, jobs with overdue_after, or rate limits with "
            f"waiting calls {describe_scope(options)}"
        ),
        totals={"complete": not reading.gaps and len(shown) == len(found)},
    )
    if len(shown) < len(found):
        print_error("ls", f"showing {len(shown)} of {len(found)}; raise --limit for more")
    print_gaps(reading, options)
    return code


def print_gaps(reading: Reading, options: argparse.Namespace) -> None:
    for gap in reading.gaps:
        print_error(get_command_name(options), f"the reading is incomplete: {gap}")


def list_fields(work: Work, options: argparse.Namespace) -> Iterator[tuple[str, str]]:
    """Yield the labels and texts with which `show` begins."""
    yield get_kind(work), f"{work.state}: {summarize(work)}"
    if remedy := advise(work):
        yield "what to do", remedy
    if isinstance(work, JobStatus):
        yield from _list_runs(work)
    elif isinstance(work, SpreadStatus) and work.owners:
        if work.unowned:
            yield "no owner", describe_unowned(work)
        rows = [_build_owner_row(owner, work.clock_ms) for owner in work.owners]
        yield "replicas", f"{len(work.replicas)}\n{format_table(OWNER_HEADER, rows, OWNER_HEADER[2:4], indent='  ')}"
    if (register := find_register(work)) is not None:
        erase = recommend_here(options, "register erase --force", register)
        yield (
            "to retire",
            f"{'unschedule it' if isinstance(work, JobStatus) else 'stop its replicas'}, then use: {erase}",
        )


def _list_runs(job: JobStatus) -> Iterator[tuple[str, str]]:
    record, left_s = job.record, (job.due_ms - job.now_ms) / 1000
    for label, run in (("running", record.running), ("succeeded", record.success), ("failed", record.failure)):
        if run is not None:
            yield label, describe_run(run, job.now_ms)
    when = f"for {format_duration(-left_s)}" if left_s < 0 else f"in {format_duration(left_s)}"
    yield "overdue", f"{when}; it may go {format_duration(record.overdue_after_ms / 1000)} without a success"


def _build_owner_row(owner: Owner, clock_ms: int) -> list[object]:
    report = owner.failures
    if report is None:
        failing = "-" if owner.data is None else "not reported by its release"
    else:
        failing = f"{report.handlers or 'its list'}, {describe_failures(report, clock_ms)}" if report.count else "0"
    return [printable(owner.holder), describe_owner(owner), owner.load, get_capacity(owner) or "-", failing]
