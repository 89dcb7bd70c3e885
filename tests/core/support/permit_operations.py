"""Operations on a few busy rate limits, so that the claims for several of them meet in their queues."""

from dataclasses import replace
from random import Random
from typing import Any

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.wire.commands import FOREVER, AdjustPermit, Amend, Cancel, Ping
from lessor.core.wire.inspection import ListBlockers

from ...support.marks import permit, permits
from .mark_operations import PATHS, draw_mark_operation, draw_quota

WEIGHTS = {"claim": 10, "adjust": 5, "amend": 2, "cancel": 2, "inspect": 1, "quota": 0.4, "other": 1}
WAITS_MS = (0, 200, 700, 2_000, FOREVER, FOREVER)
WAITERS_MAX = 10
"""In longer queues, few claims would ever come first."""


def draw_permit_operation(rng: Random, state: StateMachine, session: int) -> Any:
    (kind,) = rng.choices(list(WEIGHTS), list(WEIGHTS.values()))
    marks, waiters = state.marks.records(), [claim for claim in state.claims.records() if claim.wants_permit]
    own = [record.claim for record in (*marks, *waiters) if record.session == session]
    match kind:
        case "adjust" if marks:
            mark, path = rng.choice(marks), rng.choice(PATHS) if rng.random() < 0.1 else None
            units = rng.choice((0, 0, 1, 1, 2, mark.units + 1, 6, limits.SEMAPHORE_LIMIT_MAX))
            return AdjustPermit(mark.namespace, path or mark.path, mark.token, units)
        case "amend" if own:
            return Amend(rng.choice(own), wait_ms=rng.choice(WAITS_MS))
        case "cancel" if own:
            return Cancel(rng.choice(own))
        case "inspect" if own:
            return rng.choice((Ping(tuple(dict.fromkeys(own))), ListBlockers(rng.choice(own))))
        case "quota":
            return draw_quota(rng, state, "default")
        case "other":
            return draw_mark_operation(rng, state)
    parts = []
    for path in rng.sample(PATHS[:4], rng.choice((1, 1, 2, 2, 2, 3))):
        limit, per_ms = rng.choice((2, 3, 3)), rng.choice((100, 300, 300, 1_000))
        if limits.PERMIT_SETTLES_MS < 1_000 and rng.random() < 0.7:
            path, limit, per_ms = (*path, "quota-day@2030-01-01"), 4 * limit, 10 * per_ms  # noqa: PLW2901
        parts.append(permit(*path, limit=limit, cost=rng.choice((1, 1, 2, limit)), per_ms=per_ms))
    wait_ms = rng.choice(WAITS_MS) if len(waiters) < WAITERS_MAX else 0
    return replace(permits(*parts) if parts[1:] else parts[0], wait_ms=wait_ms)
