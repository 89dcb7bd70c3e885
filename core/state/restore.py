"""Turns the state in a backup into the first state of a new cluster, which must not contradict the old one (P3, P5).

After the backup, the old cluster went on: it granted tokens, wrote registers and renewed leases of which the backup
knows nothing. docs/guarantees.md, "After a restore", has the argument for the two rules here:
- Numbers go on far above all that the old cluster can have given.
- No name is granted before the last lease of the old cluster has ended, whether the backup knows the lease or not.
"""

from dataclasses import replace
from typing import Any, Final

from .. import limits
from ..ballot import NO_BALLOT
from ..errors import Malformed
from ..wire import causes, versions
from ..wire.codec import INT_MAX
from ..wire.entries import NO_CHANGE
from ..wire.resources import Mode, Resource
from .machine import LeaseState
from .records import ClaimRecord, LapsedRecord
from .tombstones import ALL_NAMESPACES

WHOLE: Final = (Resource((), Mode.WRITE),)
"""Everything in a namespace."""


def new_cluster(state: LeaseState, cluster: int, wall_ms: int, closed_ms: int) -> LeaseState:
    """Return the first state of a new cluster.

    Semaphores, pins, registers and namespaces stay as they are. Sessions, leases and waiting claims end.

    Args:
        state: the state in the backup.
        cluster: the random identity of the new cluster.
        wall_ms: the time of the restore, in milliseconds since 1970.
        closed_ms: how long no name is granted. A lease in the backup that can last longer keeps its own names closed
            for longer.

    Raises:
        Malformed: the numbers of the old cluster leave no room for new ones.
    """
    old, now_ms = state.header, state.clock_ms
    first = _above(max(old.last_token, old.revision, old.last_claim, old.last_session, old.last_item), wall_ms)
    header = replace(
        old,
        base_ms=now_ms,
        term=NO_BALLOT,
        last_token=first,
        last_claim=first,
        last_session=first,
        revision=first,
        last_item=first,
        version=versions.LATEST,
        cluster=cluster,
        members=NO_CHANGE,  # recorded once their directories exist
    )
    closed = [_closed(claim, now_ms, _lasts_ms(state, claim)) for claim in state.claims.records() if claim.token]
    closed += [replace(each, cause=causes.RESTORED, why="") for each in state.ended_leases.records()]
    closed = [each for each in closed if each.closed_until_ms > now_ms + closed_ms]
    if closed_ms:
        everything = ClaimRecord(0, ALL_NAMESPACES, WHOLE, "", b"", 0, True, 0, now_ms, 0, 0)
        closed.append(_closed(everything, now_ms, closed_ms))
    for record in closed:
        header.last_item += 1
        record.number = header.last_item
        if not record.claim:
            header.last_claim += 1
            record.claim = header.last_claim
    rows: dict[str, list[Any]] = {name: table.records() for name, table in state.tables.items()}
    rows |= {"sessions": [], "claims": [], "lapses": closed}
    return LeaseState.from_records(header, *rows.values())


def _above(number: int, wall_ms: int) -> int:
    """Return a number above all that the old cluster, and every cluster restored before, can have given by now."""
    above = max(number + limits.NUMBERS_SKIPPED, wall_ms * limits.NUMBERS_PER_MS)
    if above > INT_MAX // 2:
        raise Malformed(f"its numbers, up to {number}, leave no room for new ones")
    return above


def longest_ms(state: LeaseState) -> int:
    """Return how long the longest lease in the backup can last after the end of the old cluster."""
    return max((_lasts_ms(state, claim) for claim in state.claims.records() if claim.token), default=0)


def _lasts_ms(state: LeaseState, claim: ClaimRecord) -> int:
    """Return how long its holder may hold a lease that it renewed at the last moment of the old cluster."""
    left_ms = state.claims.expires_at_ms(claim) - state.clock_ms
    if claim.ttl_ms or not claim.session:
        return max(left_ms, claim.ttl_ms)
    session = state.sessions_open[claim.session].record
    return max(left_ms, session.timeout_ms + state.namespaces.config(session.namespace).session_grace_ms)


def _closed(claim: ClaimRecord, now_ms: int, closed_ms: int) -> LapsedRecord:
    """Return what keeps the names of a lease closed for this long."""
    return LapsedRecord(
        number=0,
        claim=claim.claim,
        namespace=claim.namespace,
        resources=claim.resources,
        holder=claim.holder,
        token=claim.token,
        since_ms=claim.since_ms,
        ended_at_ms=now_ms,
        closed_until_ms=now_ms + closed_ms,
        why="",
        cause=causes.RESTORED,
    )
