"""Rebuilds a state and its indexes from the records of a snapshot or of the lease tables."""

from collections.abc import Sequence
from typing import Any

from ..components import Components
from ..containers.deadlines import LOCK_DELAY_ENDS
from ..containers.steps import Steps, in_batches
from ..records import RECORD_KINDS, ClaimRecord
from ..tables.pools import key_of
from ..tables.sessions import Session
from ..tables.tombstones import ALL_NAMESPACES
from .record_checks import check_conflicts, check_records
from .saving import clear_changes


def load_records(state: Components, rows: Sequence[list[Any]]) -> Steps[None]:
    """Check lists of records in `RECORD_KINDS` order, and add them to a state that has only its header."""
    header = state.header
    all_rows = [*rows, *([] for _ in range(len(RECORD_KINDS) - len(rows)))]
    checked = yield from check_records(header, *all_rows)
    sessions, claims, tombstones, semaphores, pins, registers, namespaces, marks, pools, keys = checked
    yield from in_batches(marks, state.marks.insert)
    for record in pools:
        state.pools.table.put(key_of(record), record)
        yield len(record.resources)
    yield from check_conflicts(header, claims, tombstones, semaphores, state.marks, state.pools)
    for record in namespaces:
        state.namespaces.table.put(record.name, record)
    for record in sessions:
        state.open_sessions.add(Session(record, {reply.number: reply.result for reply in record.replies}))
        yield 1 + len(record.replies)
    for record in semaphores:
        state.semaphores.insert(record)
        yield 1
    for record in pins:
        state.pins.table.put((record.namespace, record.path), record)
        yield 1
    for record in registers:
        state.registers.table.put((record.namespace, record.path), record)
        yield 1
    state.registers.keys.restore(registers)
    for record in keys:
        state.claims.keys.insert(record)
        yield 1
    state.access.restore()
    yield from _restore_claims(state, claims, tombstones)
    state.backlog.restore()
    for session in state.open_sessions.in_order():
        if session.record.is_absent:
            state.absences.pass_over(session)
        yield 1
    clear_changes(state)


def _restore_claims(state: Components, claims: list[Any], tombstones: list[Any]) -> Steps[None]:
    """Restore holders in token order, then waiters in arrival order.

    This reproduces the queues of a node that applied the log without restarting (P1, P7).
    """
    for record in tombstones:
        state.tombstones.insert(record)
        if record.closed_until_ms:
            state.deadlines.add(record.closed_until_ms, LOCK_DELAY_ENDS, record.number)
        yield 1
    blocking = [record for record in tombstones if record.closed_until_ms and record.namespace != ALL_NAMESPACES]
    grants = [claim for claim in claims if claim.token]
    for record in sorted((*blocking, *grants), key=lambda record: record.token):
        if isinstance(record, ClaimRecord):
            state.claims.restore_grant(record)
        else:
            state.claims.block_paths(record)
        yield len(record.resources)
    for claim in claims:
        if not claim.token:
            state.waiters.add(claim, is_new=False)
            yield len(state.pools.names_of(claim))
    state.claims.finish_restore()
