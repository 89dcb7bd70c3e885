"""Logs a traceback for each distinct failure, and counts its repetitions. One cause can fail 10,000 handlers."""

from collections import deque
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass, field
from traceback import walk_tb
from typing import Final

from ....core.text import format_name, printable
from ...clock import now_ms
from ...logs import log
from ...sansio.spread.problems import REPEAT_MS

GATHER_MS: Final = 1_000
"""How long after a traceback its first count follows, so that an operator soon sees how many shards are affected."""

QUIET_MS: Final = 600_000
"""After this long without a repetition, a failure gets a traceback again. It far exceeds the delay of a restart."""

FAILURES_MAX: Final = 200
"""How many failures are remembered. Beyond that, those that have been quiet for longest are forgotten."""

MESSAGE_MAX: Final = 500
"""How many characters of an exception's message are kept."""


@dataclass(slots=True)
class _Failure:
    seen_ms: int
    due_ms: int  # the earliest time of the next count
    count: int = 0  # the repetitions that have yet to be logged
    shards: set[tuple[str, ...]] = field(default_factory=set)
    latest: tuple[tuple[str, ...], str] = ((), "")  # the shard and the description


class FailureLog:
    """The failures of one `subject`, such as "the handler". It keeps no exceptions, whose frames can hold anything.

    Threads share it through atomic operations, because a handler that forks could inherit a lock that is held.
    """

    def __init__(self, label: str, subject: str) -> None:
        self._label = label
        self._subject = subject
        self._context = copy_context()  # a log filter may need the caller's, which a handler has too
        self._failures: dict[int, _Failure] = {}
        self._repetitions: deque[tuple[int, _Failure, tuple[str, ...], str]] = deque()

    def add(self, error: BaseException, shard: tuple[str, ...] = (), outcome: str = "") -> None:
        """Log or count a failure, from any thread. A traceback is logged here, where filters see its context."""
        identity, now = identify_failure(error), now_ms()
        new = _Failure(now, now + GATHER_MS)
        if (failure := self._failures.setdefault(identity, new)) is new:
            where = f" of shard {format_name(shard)}" if shard else ""
            log.error("spread %s: %s%s failed%s", self._label, self._subject, where, outcome, exc_info=error)
        else:
            failure.seen_ms = now
            self._repetitions.append((identity, failure, shard, describe_failure(error)))

    def report(self, *, is_final: bool = False) -> None:
        """Log the counts that are due, or finally all of them. Call this regularly, and always from one thread."""
        while self._repetitions:
            identity, failure, shard, description = self._repetitions.popleft()
            failure = self._failures.setdefault(identity, failure)  # it may have been forgotten meanwhile
            failure.count += 1
            failure.shards.add(shard)
            failure.latest = shard, description
        now = now_ms()
        newest_first = sorted(self._failures.copy().items(), key=lambda pair: -pair[1].seen_ms)
        for rank, (identity, failure) in enumerate(newest_first):
            must_forget = is_final or rank >= FAILURES_MAX or now >= failure.seen_ms + QUIET_MS
            if failure.count and (must_forget or now >= failure.due_ms):
                with suppress(Exception):  # a log filter that raises must not end the spread
                    self._context.run(self._log_count, failure)
                failure.count, failure.shards, failure.due_ms = 0, set(), now + REPEAT_MS
            if must_forget:
                del self._failures[identity]

    def _log_count(self, failure: _Failure) -> None:
        shard, description = failure.latest
        times = f"{failure.count} more time{'s' * (failure.count > 1)}"
        where = f" in shard {format_name(shard)}" if shard else ""
        if (shards := len(failure.shards - {()})) > 1:
            where = f" in {shards} shards" + (where and f", most recently{where}")
        log.error("spread %s: %s failed %s%s: %s", self._label, self._subject, times, where, description)


def identify_failure(error: BaseException) -> int:
    """Return a hash of the classes and places that the error's traceback shows, with its causes and members.

    How often one occurs is ignored. That varies with the depth of a recursion, the number of retries or failed tasks,
    and how often a stored exception has been raised. Messages are ignored too, because they often name a shard.
    """
    origins: dict[int, object] = {}  # by ID, since a chain can have a cycle and an exception can be unhashable
    pending = [error]
    while pending:
        if id(each := pending.pop()) in origins:
            continue
        places = frozenset([(frame.f_code.co_filename, line) for frame, line in walk_tb(each.__traceback__)])
        origins[id(each)] = type(each).__module__, type(each).__qualname__, places
        if (cause := each.__cause__ if each.__suppress_context__ else each.__context__) is not None:
            pending.append(cause)
        if isinstance(each, BaseExceptionGroup):
            pending += each.exceptions
    return hash((origins[id(error)], frozenset(origins.values())))


def describe_failure(error: BaseException) -> str:
    return f"{type(error).__name__}: {format_message(error)}"


def format_message(error: BaseException) -> str:
    """Return the error's message as one line of limited length."""
    try:
        text = str(error)
    except BaseException:  # noqa: BLE001 - `__str__` is user code
        return "<its message cannot be printed>"
    return printable(text[:MESSAGE_MAX]) + "…" * (len(text) > MESSAGE_MAX)
