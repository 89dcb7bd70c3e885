"""Mutants of the fingerprints and results of `once`."""

from dataclasses import replace
from typing import Any, Final

from lessor.client.sansio.records import LeaseRecord
from lessor.client.shared.marks import stored_results
from lessor.core.state.commands.mark_results import MarkResults
from lessor.core.state.commands.releases import Releases
from lessor.core.state.context import failed
from lessor.core.state.machine import StateMachine
from lessor.core.state.queries import evaluation
from lessor.core.state.tables.marks import table as marks
from lessor.core.wire.commands import Complete, CompleteLate, ReadResult
from lessor.core.wire.results import TOO_MANY, Denied, StoredResult

from .. import replacement
from ..marks.checkers import DoneOnce, LastingMarks
from ..marks.results import ReplayedResults
from ..replacement import RESTORED
from .marks import Around, _wraps

SLOW_WORK: Final = {"hold_ms": 1_500, "ttls_ms": (300,)}


@_wraps(MarkResults, "_fill", "a mark is set without its result", LastingMarks)
def _result_lost(fill: Around, self: MarkResults, mark: Any, fingerprint: bytes, _result: bytes) -> None:
    fill(self, mark, fingerprint, b"")


@_wraps(MarkResults, "_fill", "a fingerprint is stored only along with a result", LastingMarks)
def _fingerprint_needs_result(fill: Around, self: MarkResults, mark: Any, fingerprint: bytes, result: bytes) -> None:
    fill(self, mark, result and fingerprint, result)


@_wraps(Releases, "complete", "a mark is refused because of its result", DoneOnce)
def _result_blocks_mark(complete: Around, self: Releases, operation: Complete, session: Any) -> Any:
    return failed(TOO_MANY, "state_full", 1) if operation.data else complete(self, operation, session)


@_wraps(MarkResults, "_check_space", "a result that fits is dropped", ReplayedResults)
def _result_dropped(*_: Any) -> Any:
    return failed(TOO_MANY, "state_full", 1)


@_wraps(Releases, "complete_late", "a late call replaces the first result", LastingMarks, **SLOW_WORK)
def _result_replaced(complete: Around, self: Releases, operation: CompleteLate, session: Any, **options: Any) -> Any:
    result = complete(self, operation, session, **options)
    if isinstance(result, Denied) and self._claims.marks.find(operation.namespace, operation.path):
        self._results.store(operation.namespace, operation.path, operation)
    return result


@_wraps(evaluation, "read_result", "a duplicate with another fingerprint gets the result", ReplayedResults)
def _fingerprint_ignored(read: Around, table: marks.Marks, query: ReadResult, meter: Any) -> Any:
    return read(table, replace(query, fingerprint=b""), meter)


@_wraps(evaluation, "read_result", "a mark without a fingerprint matches nothing", ReplayedResults)
def _fingerprint_required(read: Around, table: marks.Marks, query: ReadResult, meter: Any) -> Any:
    mark = table.find_current(query.namespace, query.path)
    return StoredResult(False, 0, b"") if mark and not mark.fingerprint else read(table, query, meter)


@_wraps(StateMachine, "_execute_without_session", "a session caches a result", ReplayedResults)
def _result_cached(execute: Around, self: StateMachine, command: Any, *args: Any) -> Any:
    if isinstance(command.operation, ReadResult) and (session := next(self.open_sessions.in_order(), None)):
        self.open_sessions.cache_reply(session, 0, self.queries.evaluate(command.operation))
    return execute(self, command, *args)


@_wraps(marks.Marks, "remove", "an event shows a result", ReplayedResults)
def _result_in_feed(remove: Around, self: marks.Marks, mark: Any, cause: str, reason: str) -> None:
    remove(self, mark, cause, mark.result[:20].decode() or reason)


@_wraps(replacement, "build_initial_state", "a restore drops the results", LastingMarks, replaced=RESTORED)
def _restore_drops_results(build: Around, state: StateMachine, *args: Any, **kwargs: Any) -> StateMachine:
    copy = StateMachine.restore(state.snapshot())
    for mark in copy.marks.records():
        mark.result = b""
    return build(copy, *args, **kwargs)


@_wraps(LeaseRecord, "make_release", "the release of a lost lease omits its result", ReplayedResults, **SLOW_WORK)
def _result_unsent(make_release: Around, self: LeaseRecord) -> Any:
    return make_release(
        replace(self, ending=replace(self.ending, result=b"")) if self.loss and self.ending.result else self
    )


@_wraps(stored_results, "fetch_result", "a large result is only measured", ReplayedResults)
def _large_result_unread(_fetch: Around, protocol: Any, query: ReadResult, **options: Any) -> None:
    protocol.call(query, **options)
