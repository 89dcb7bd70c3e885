"""Finds the leases that their holders should have renewed by now, for the node of a local directory.

A lease without a TTL is overdue when its session is. This only reads the state. Its work depends on the leases that
are new or due, not on how many are held.
"""

import heapq
from itertools import takewhile
from typing import Final

from .. import limits
from ..value import value
from .machine import StateMachine

_CHECKS_PER_TTL: Final = 10


@value
class HeldLease:
    """A grant and its holder, as `Renew` identifies them."""

    token: int
    session: int
    attach: int


class OverdueLeases:
    """Follows one state. Checks are due in real time, because a holder's deadline runs on while the node stalls."""

    def __init__(self) -> None:
        self._checks: list[tuple[int, int, int]] = []  # a heap of times, each with a token and its last known deadline
        self._last_token = 0
        self._clock_ms = -1
        self._offset_ms = 0  # from the caller's clock to the lease clock
        self._looked_ms: int | None = None

    def take(self, state: StateMachine, now_ms: int) -> list[HeldLease]:
        """Return the overdue leases. One that stays overdue is returned again after a tenth of its TTL."""
        clock_ms, by_token = self._estimate_clock_ms(state, now_ms), state.claims.by_token
        if len(self._checks) > 2 * len(by_token) + limits.STALE_ENTRIES_MIN:
            self._checks, self._last_token = [], 0
        for token in takewhile(self._last_token.__lt__, reversed(by_token)):  # new grants are added at the end
            heapq.heappush(self._checks, (now_ms, token, 0))
        self._last_token = state.header.last_token
        overdue = []
        while self._checks and self._checks[0][0] <= now_ms:
            _, token, known_end_ms = heapq.heappop(self._checks)
            claim = state.claims.find_grant(token)
            if claim is None or not (claim.ttl_ms or claim.session):
                continue
            ends_at_ms = state.claims.expires_at_ms(claim)
            if 0 < claim.hold_until_ms <= ends_at_ms:
                continue
            term_ms = claim.ttl_ms or state.open_sessions[claim.session].record.timeout_ms
            wait_ms = ends_at_ms - term_ms * limits.OVERDUE_PERCENT // 100 - clock_ms
            if wait_ms <= 0 or ends_at_ms == known_end_ms:
                overdue.append(_identify(state, token))
                wait_ms = term_ms // _CHECKS_PER_TTL + 1
            heapq.heappush(self._checks, (now_ms + wait_ms, token, ends_at_ms))
        return overdue

    def _estimate_clock_ms(self, state: StateMachine, now_ms: int) -> int:
        """The state's clock stands still between entries. Err on the late side, which only renews a lease early."""
        if state.clock_ms != self._clock_ms:
            self._clock_ms = state.clock_ms
            self._offset_ms = state.clock_ms - (now_ms if self._looked_ms is None else self._looked_ms)
        self._looked_ms = now_ms
        return now_ms + self._offset_ms


def list_held(state: StateMachine) -> list[HeldLease]:
    return [_identify(state, token) for token in state.claims.by_token]


def measure_promises(state: StateMachine, leases: list[HeldLease]) -> dict[HeldLease, int]:
    """Return for how many milliseconds of real time, from the state's latest entry, these holders keep their leases."""
    promises = {}
    for lease in leases:
        claim = state.claims.find_grant(lease.token)
        if claim is not None and not claim.unconfirmed and _identify(state, lease.token) == lease:
            left_ms = state.claims.expires_at_ms(claim) - state.clock_ms - 1  # the clock is truncated to milliseconds
            promises[lease] = left_ms * (1_000_000 - 2 * limits.CLOCK_RATE_DRIFT_PPM) // 1_000_000
    return promises


def _identify(state: StateMachine, token: int) -> HeldLease:
    claim = state.claims.by_number[state.claims.by_token[token]]
    if not claim.session:
        return HeldLease(token, claim.last_session, claim.last_attach)
    return HeldLease(token, claim.session, state.open_sessions[claim.session].record.attach)
