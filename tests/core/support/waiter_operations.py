"""Operations that make every kind of waiter meet on a few names, which marks keep blocking and freeing."""

from dataclasses import replace
from random import Random

from lessor.core.wire.commands import FOREVER, KEEP, Amend, Cancel, Claim, ClaimAny, Pin, Ping, Release, Unpin
from lessor.core.wire.resources import OBSERVE, READ, Resource

from .permit_operations import draw_permit_operation

NAMES = (*[("p", name) for name in "abcd"], ("q",), ("r",))
WEIGHTS = {
    "lock": 6, "read": 4, "observe": 2, "once": 2, "pool": 5, "mark": 8, "other marks": 5, "permit": 5, "release": 8,
    "cancel": 3, "amend": 1, "pin": 0.5, "ping": 1,
}  # fmt: skip


def draw_waiter_operation(rng: Random, state, session):
    (kind,) = rng.choices(list(WEIGHTS), list(WEIGHTS.values()))
    path, claims = rng.choice((*NAMES, *NAMES, ("p",))), state.claims.records()
    own = [claim.claim for claim in claims if claim.session == session]
    match kind:
        case "permit":
            return draw_permit_operation(rng, state, session)
        case "release" if tokens := [claim.token for claim in claims if claim.token]:
            return Release(rng.choice(tokens), done=True)
        case "cancel" if own:
            return Cancel(rng.choice(own))
        case "amend" if own:
            return Amend(rng.choice(own), KEEP, rng.random() < 0.5, rng.choice((KEEP, 0, 700)), False, b"")
        case "pin":
            return rng.choice((Pin, Unpin, Unpin))("default", path, "operator")
        case "ping":
            return Ping(tuple(own[-5:]))
    return _draw_claim(rng, kind, path, state.clock_ms)


def _draw_claim(rng, kind, path, clock_ms):
    terms = "h", b"", rng.choice((0, 300, 300)), rng.choice((0, 500, 3_000, 3_000, FOREVER)), False, 0, rng.randrange(4)
    lock = Claim("default", (Resource(path),), *terms)
    several = tuple(map(Resource, sorted(rng.sample(NAMES, rng.choice((2, 4, 6))))))
    mark = replace(lock, ttl_ms=0, wait_ms=0, chain=0, mark_ms=2_000 - clock_ms % 1_000)  # many end together
    match kind:
        case "read" | "observe":
            return replace(lock, resources=(Resource(path, READ if kind == "read" else OBSERVE),))
        case "once":
            return replace(lock, mark_ms=mark.mark_ms, once=True)
        case "pool":
            return ClaimAny("default", several, *terms, count=rng.choice((1, 1, 2)))
        case "mark":
            return replace(mark, resources=rng.choice((mark.resources, several)))
        case "other marks":
            return replace(mark, resources=tuple(Resource(("other", str(clock_ms), name)) for name in "abcdefgh"))
    return replace(lock, resources=several[:2]) if rng.random() < 0.2 else lock
