"""Operations on the marks of a few names. Built field by field, as in `odd_operations`, they would seldom meet."""

from dataclasses import replace
from random import Random
from typing import Any

from lessor.core.state.machine import StateMachine
from lessor.core.wire import causes, versions
from lessor.core.wire.access import Allow, Grant, Quota, Revoke, Right
from lessor.core.wire.commands import (
    FOREVER,
    AlterNamespace,
    Break,
    Cancel,
    Claim,
    ClearMarks,
    Complete,
    CompleteLate,
    CreateNamespace,
    DropNamespace,
    ListMarks,
    NamespaceConfig,
    Pin,
    ReadResult,
    Release,
    Renew,
    Transact,
    Unpin,
)
from lessor.core.wire.resources import MARKER_SUFFIX, Mode, Resource

from .odd_operations import KEY_NAMES

PATHS = (("a", "b"), ("a", "c"), ("s",), ("m", "1"), ("m", "2"), ("m", "3"), ("m",), ("s" + MARKER_SUFFIX,))
WEIGHTS = {
    "once": 8, "permit": 8, "names": 3, "pool": 2, "lock": 3, "finish": 8, "end": 2, "clear": 1, "list": 1, "pin": 2,
    "quota": 1, "extend": 1.5, "remove": 0.6, "result": 8,
}  # fmt: skip


def draw_mark_operation(rng: Random, state: StateMachine) -> Any:
    (kind,) = rng.choices(list(WEIGHTS), list(WEIGHTS.values()))
    namespace, path = rng.choice(("default", "default", "default", "n")), rng.choice(PATHS)
    marks, claims = state.marks.records(), [claim for claim in state.claims.records() if claim.mark_ms]
    names = [(mark.namespace, mark.path) for mark in marks] + [(c.namespace, c.resources[0].path) for c in claims]
    if names and rng.random() < 0.5:
        namespace, path = rng.choice(names)
    match kind:
        case "finish" if leases := [claim for claim in claims if claim.token]:
            loss = rng.choice(causes.REPORTABLE) if rng.random() < 0.2 else ""
            if loss and rng.random() < 0.5:
                return Cancel(rng.choice(leases).claim, loss)
            release = Release(rng.choice(leases).token, done=rng.random() < 0.7, loss=loss)
            return Transact((), (release, Unpin(namespace, path, "e1"))) if rng.random() < 0.15 else release
        case "result" if state.header.version >= versions.STORED_RESULTS:
            return _draw_for_result(rng, state, namespace, path)
        case "end" if marks:
            record = rng.choice(marks + claims)
            return rng.choice((Release(record.token), Break(record.token, "why"), Cancel(record.claim)))
        case "extend" if marks:
            markers = [mark for mark in marks if mark.path == PATHS[-1]]
            return Renew(rng.choice(markers or marks).token, rng.choice((100, 3_000)))
        case "clear":
            return ClearMarks(namespace, path[: rng.choice((0, 1, 2, 2))], rng.random() < 0.5, "why")
        case "list":
            return ListMarks(namespace, path[: rng.randrange(3)], rng.random() < 0.5, 0, rng.choice((0, 1, 50)))
        case "pin":
            return rng.choice((Pin, Unpin, Unpin))(namespace, path, "e1")
        case "quota":
            return draw_quota(rng, state, namespace)
        case "remove":
            return rng.choice((DropNamespace(namespace, force=True), Revoke(rng.choice(KEY_NAMES), b"", ())))
    return _draw_claim(rng, kind, namespace, path)


def _draw_claim(rng: Random, kind: str, namespace: str, path: tuple[str, ...]) -> Claim:
    ttl_ms, wait_ms = rng.choice((0, 500, 3_000)), rng.choice((0, 500, 5_000, FOREVER))
    claim = Claim(namespace, (Resource(path),), "h1", b"", ttl_ms, wait_ms, detached=False, chain=rng.randrange(3))
    mark_ms = rng.choice((100, 300, 1_000, 3_000, 60_000))
    several = tuple(map(Resource, dict.fromkeys([path, *rng.sample(PATHS, rng.randrange(3))])))
    match kind:
        case "permit":
            limit = rng.choice((1, 3, 3, 5))
            units = Resource(path, int(Mode.COUNT), rng.choice((1, rng.randint(1, limit))), limit)
            return replace(claim, resources=(units,), ttl_ms=0, mark_ms=mark_ms)
        case "names":
            return replace(claim, resources=several, data=b"period", ttl_ms=0, wait_ms=0, mark_ms=mark_ms)
        case "pool":
            return replace(claim, resources=several, wait_ms=0, any_of=True)
        case "lock":
            other = Resource(path, int(rng.choice((Mode.READ, Mode.OBSERVE))))
            return replace(claim, resources=rng.choice((several, (other,))))
    return replace(claim, mark_ms=mark_ms, once=True)


def _draw_for_result(rng: Random, state: StateMachine, namespace: str, path: tuple[str, ...]) -> Any:
    fingerprint, data = rng.choice((b"", b"1" * 32, b"2" * 32)), rng.choice((b"", b"j1", b"b" * 3_000))
    leases, name = [claim for claim in state.claims.records() if claim.token and claim.mark_ms], rng.choice(KEY_NAMES)
    return rng.choice(
        [
            *[Complete(lease.token, 0, 0, "", fingerprint, data) for lease in leases[:2]] * 3,
            *[CompleteLate(namespace, path, "h1", 3_000, fingerprint, data)] * 2,
            *[ReadResult(namespace, path, fingerprint, size) for size in (0, 2, 3_000)],
            Allow(name, b"", (Grant(Right.SEE, namespace, ()),)),  # which must not reveal any result
            Allow(name, b"", (), bytes_max=rng.choice((0, state.context.size.bytes_by_owner.get(name, 0) + 3_000))),
        ]
    )


def draw_quota(rng: Random, state: StateMachine, namespace: str) -> Any:
    """Lift a quota, or set one that is about to be reached."""
    if rng.random() < 0.5:
        name = rng.choice(KEY_NAMES)
        used = state.claims.count_by_owner[name] + state.marks.usage.of_key(name).marks
        return Allow(name, b"", (), Quota(claims=rng.choice((0, used + 1))))
    config = NamespaceConfig(claims_max=rng.choice((0, state.namespaces.claim_counts.get(namespace, 0) + 1)))
    return (AlterNamespace if state.namespaces.is_created(namespace) else CreateNamespace)(namespace, config)
