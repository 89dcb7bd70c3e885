"""Operations that make a few idempotency keys compete for a few names."""

from random import Random

from lessor.core.wire.commands import (
    ANY_VERSION,
    Acknowledge,
    Cancel,
    Claim,
    Pin,
    Ping,
    PutRegister,
    Release,
    Renew,
    Unpin,
    Withdraw,
)
from lessor.core.wire.resources import Mode, Resource

from ...support.idempotency import keyed, list_register_places, make_register_data

NAMES = (("a",), ("a",), ("a", "b"), ("b",))


def draw_keyed_operation(rng: Random, state, last_number):
    if rng.random() < 0.1:
        return Withdraw((last_number,))
    number = rng.randrange(10)
    request = keyed(
        str(number),
        NAMES[(number + (rng.random() < 0.1)) % len(NAMES)],
        wait_ms=rng.choice((0, 200, 3_000, 60_000)),
        ttl_ms=(300, 10_000, 60_000, 10_000)[number // 3],
        namespace="n" if rng.random() < 0.05 else "default",
        mode=Mode.WRITE if number % 3 else Mode.READ,
    )
    if not (claims := state.claims.records()) or rng.random() < 0.6:
        return request
    claim = rng.choice(claims)
    if rng.random() < 0.2:
        namespace, path = list_register_places(request.key)[1]
        if not (locks := [one for one in claims if one.token and one.resources[0].path == path[:1]]):
            return Claim(namespace, (Resource(path[:1]),), "0.15.0", b"", 60_000, 0, False)
        data = make_register_data(request.fingerprint, claim.token, state.context.wall_ms / 1000)
        return PutRegister(namespace, path, locks[0].token, ANY_VERSION, data)
    path = rng.choice(NAMES)
    others = Renew(claim.token, 0), Ping((claim.claim,)), Pin("default", path, "e"), *[Unpin("default", path, "e")] * 2
    return rng.choice((*[Release(claim.token)] * 4, *[Cancel(claim.claim)] * 2, Acknowledge((claim.claim,)), *others))
