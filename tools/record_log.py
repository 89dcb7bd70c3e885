"""Records logs with their results, which later releases must reproduce in `tests/core/state/test_versions.py` (P1).

It records the latest state version of the lessor that it imports, into `tests/core/data/log-version-N.bin`. To record
an earlier release, export it with `git archive`, and put the export's `src` on `PYTHONPATH`. This file therefore uses
only what release 0.4.0 has, except where it checks the version.

The logs have no queries, since their responses are not replicated and may change between releases.
"""

import argparse
import hashlib
import zlib
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import Any, Final

from lessor.core.ballot import Ballot
from lessor.core.errors import BadRequest
from lessor.core.state.machine import StateMachine
from lessor.core.wire import commands as c
from lessor.core.wire import versions
from lessor.core.wire.access import Allow, Grant, Quota, Revoke, Right
from lessor.core.wire.codec import decode, dumps, encode
from lessor.core.wire.entries import Batch, Entry, Lead, Members, NoOp, Voter
from lessor.core.wire.resources import ALL_FREE, Mode, Resource
from lessor.core.wire.validation import check_operation

FOLDER: Final = Path(__file__).resolve().parents[1] / "tests" / "core" / "data"
VERSION: Final[int] = versions.LATEST

RANDOM_LOGS, RANDOM_BATCHES = 12, 70
"""Enough for every command to succeed, and few enough to replay in a fraction of a second."""

HOUR_MS: Final = 3_600_000
PATHS: Final[tuple[Any, ...]] = (("a",), ("a",), ("a", "x"), ("a", "y"), ("a.started",), ("b",), ("é",), ("units",), ())


def replay(entries: Iterable[bytes]) -> tuple[bytes, bytes]:
    """Apply a log. Return a digest of all responses, notices and events, and the final snapshot."""
    state, digest = StateMachine(), hashlib.sha256()
    for slot, entry in enumerate(entries, 1):
        outcome = state.apply(slot, decode(entry))
        digest.update(repr([(tag, encode(response)) for tag, response in outcome.responses]).encode())
        digest.update(repr([encode(notice) for notice in outcome.notices]).encode())
        digest.update(repr([encode(event) for event in outcome.events]).encode())
    return digest.digest(), state.snapshot()


@dataclass
class Client:
    """A client's session, and the access key that restricts it, if any."""

    key: bytes
    key_name: str
    session: int = 0
    attach: int = 0
    number: int = 0  # of its last request
    acked_below: int = 0

    def command(self, operation: Any, *, acknowledge: bool = True) -> c.Command:
        self.number += 1
        self.acked_below = self.number if acknowledge else self.acked_below
        proof, restricted = c.derive_proof(self.key), bool(self.key_name)
        return c.Command(
            0, self.session, self.number, self.acked_below, operation, False, proof, self.key_name, restricted
        )


class Log:
    """A log in the making, and its state."""

    def __init__(self) -> None:
        self.entries: list[bytes] = []
        self.state = StateMachine()
        self.term, self.elapsed_ms = Ballot(0, 1), 0
        self.elect()
        self.batch([c.Command(0, 0, 0, 0, c.Upgrade(VERSION, 7, (Voter(1, "", 11),)))])

    def append(self, entry: Entry) -> list[Any]:
        self.entries.append(encode(entry))
        return [result for _, result in self.state.apply(len(self.entries), entry).responses]

    def elect(self) -> None:
        self.term, self.elapsed_ms = Ballot(self.term.counter + 1, 1), 0
        self.append(Lead(self.term))

    def batch(self, commands: Iterable[c.Command] = (), after_ms: int = 0) -> list[Any]:
        self.elapsed_ms += after_ms
        return self.append(Batch(self.term, self.elapsed_ms, tuple(map(encode, commands)), HOUR_MS + self.elapsed_ms))

    def run(self, client: Client, *operations: Any, after_ms: int = 0) -> list[Any]:
        return self.batch([client.command(operation) for operation in operations], after_ms)

    def connect(self, key_name: str = "", timeout_ms: int = 600_000) -> Client:
        client = Client(len(self.entries).to_bytes(2) * 8, key_name)
        (result,) = self.run(client, c.OpenSession(client.key, timeout_ms, "recorded"))
        client.session = getattr(result, "session", 0)
        return client


def _claim(name: str, mode: Mode = Mode.WRITE, ttl_ms: int = 0, chain: int = 0, data: bytes = b"") -> c.Claim:
    return c.Claim("default", (Resource((name,), mode),), "holder", data, ttl_ms, c.FOREVER, False, 0, chain)


# --- logs that reach limits ------------------------------------------------------------------------------------------


def _mass_expiry() -> Log:
    """A late renewal saves only the leases that an entry has no budget left to end. The rest leave tombstones."""
    log = Log()
    client = log.connect()
    for start in range(0, 1_050, 350):
        log.run(client, *[_claim(str(number), ttl_ms=1_000) for number in range(start, start + 350)])
    log.run(client, *[c.Renew(token, HOUR_MS) for token in range(236, 266)], after_ms=1_000)
    for _ in range(4):
        log.batch(after_ms=1)
    log.batch(after_ms=59_997)  # the retention of some tombstones has just ended
    return log


def _backlog() -> Log:
    """More grants, and then more claims of an ended session, than an entry has budget for. Work is left at the end."""
    log = Log()
    writer, readers = log.connect(), log.connect()
    log.run(writer, _claim("a"), _claim("b"))
    log.run(readers, *[_claim("a", Mode.READ)] * 300, *[_claim("b", Mode.READ)] * 30)
    log.run(writer, c.Release(1), c.Release(2))
    log.batch()
    log.run(readers, c.CloseSession())
    return log


def _byte_quotas() -> Log:
    """A key fills its quota with registers, and its reserve with claims. The refusals show how sizes are counted."""
    log = Log()
    log.run(log.connect(), Allow("team", bytes(32), (Grant(Right.HOLD, "", ()),), Quota(0, 0, 0), 5_000))
    client = log.connect("team")
    log.run(client, _claim("a"))
    for size in (2_000, 2_000, 2_000, 100, 100, 100):
        put = c.PutRegister("default", ("a", str(client.number)), 1, 0, bytes(size))
        log.batch([client.command(put, acknowledge=False), client.command(_claim("b", data=bytes(size)))])
    resources = tuple(Resource((str(number), "x" * 1_000), Mode.READ) for number in range(8))
    log.run(client, *[replace(_claim(""), resources=resources)] * 130)
    log.run(client, c.CloseSession())
    return log


def _shared_renewals() -> Log:
    """Leases that are renewed together, unless their paths have too many segments."""
    log = Log()
    client = log.connect()
    for segments in range(30, 35):
        resources = (Resource(("a",) * (segments - 10), Mode.READ), Resource(("b",) * 10, Mode.READ))
        log.run(client, replace(_claim("", ttl_ms=1_000), resources=resources))
    log.run(client, c.RenewMany((1, 2, 3, 4, 5), 1_000, client.session, client.attach), after_ms=500)
    return log


def _long_deadlock() -> Log:
    """A cycle with more links than a response reports."""
    log = Log()
    client, count = log.connect(), 110
    log.run(client, *[_claim(str(number), chain=1 + number) for number in range(count)])
    log.run(client, *[_claim(str((number + 1) % count), chain=1 + number) for number in range(count)])
    return log


def _crowded_marks() -> Log:
    """Each use fills its share of a quota. Then more marks run out than an entry can end, and the last are wanted."""
    log = Log()
    client = log.connect()
    log.run(client, c.CreateNamespace("default", c.NamespaceConfig(claims_max=500)))
    mark = replace(_claim("a"), wait_ms=0, mark_ms=1_000)
    permit = replace(mark, resources=(Resource(("api",), Mode.COUNT, 1, 600),))
    log.run(client, *[permit] * 501)
    log.run(client, *[replace(_claim(str(number), ttl_ms=1_000), mark_ms=1_000, once=True) for number in range(51)])
    log.run(client, mark, replace(mark, resources=(Resource(("b",)),)), *[_claim("a")] * 49)
    log.run(client, _claim("b"), replace(mark, resources=(Resource(("api",), Mode.COUNT, 600, 600),)), after_ms=1_000)
    return log


def _long_absence() -> Log:
    """A session has more waiters than an entry can move. It returns before all of them have been passed over."""
    log = Log()
    holder, absent = log.connect(), log.connect()
    names = tuple(Resource(("a", f"{number:02}")) for number in range(64))
    pool = c.ClaimAny("default", names, "holder", b"", 0, c.FOREVER, False)
    log.run(holder, _claim("a"))
    log.run(absent, *[replace(_claim(""), resources=names), pool] * 40)
    log.run(holder, pool, c.Release(1))
    log.batch([c.Command(0, 0, 0, 0, c.ReportDisconnects((absent.session,)))])
    log.batch(after_ms=500)
    log.run(absent, c.Release(2))
    return log


# --- random logs -----------------------------------------------------------------------------------------------------


def _draw_operation(rng: Random, log: Log, client: Client) -> Any:
    pick = rng.choice
    namespace, path, data, flag = (
        pick(("default", "default", "other")),
        pick(PATHS),
        bytes(pick((0, 9))),
        pick((0, 1)) > 0,
    )
    claims = list(log.state.claims.by_number.values())
    token, number = pick([claim.token for claim in claims] or [1]), pick([claim.claim for claim in claims] or [1])
    if flag and (own := [claim for claim in claims if claim.session == client.session]):
        claim = pick(own)
        token, number, namespace, path = claim.token, claim.claim, claim.namespace, claim.resources[0].path
    holder = pick(((0, 0), (client.session, client.attach)))
    writer = holder if VERSION >= 6 else ()
    resources = [Resource(pick(PATHS), pick((Mode.WRITE, Mode.READ, Mode.READ))) for _ in range(pick((1, 1, 2)))]
    units = Resource(("units",), Mode.COUNT, pick((1, 2, ALL_FREE)), pick((0, 3)))
    ttl_ms = pick((0, 500, 2_000, 2_000, 40_000))
    new_claim = c.Claim(
        namespace,
        pick((tuple(resources), tuple(resources), (units,), (Resource(path, Mode.OBSERVE),))),
        f"holder {client.session}",
        data,
        ttl_ms,
        pick((0, 1_500, c.FOREVER)),
        bool(ttl_ms) and rng.random() < 0.3,
        pick((0, 0, 3_000)),
        pick((0, client.session)),
        pick((0, 1_000)),
    )
    config = c.NamespaceConfig(pick((0, 1_000)), pick((0, 5_000)), pick((0, 700)), pick((0, 3_000)), pick((0, 4)))
    grants = (Grant(pick((Right.SEE, Right.HOLD, Right.HOLD, Right.MANAGE)), namespace, pick(((), ("a",)))),)
    steps: list[Any] = [
        c.PutRegister(namespace, path, token, pick((0, c.ANY_VERSION)), data, *writer),
        c.EraseRegister(namespace, path, token, c.ANY_VERSION, *writer),
        c.Renew(token, pick((0, 3_000)), *holder),
        c.Release(token, *holder),
        c.Pin(namespace, path, "operator"),
        c.Unpin(namespace, path, "operator"),
        c.UpdateSemaphore(namespace, ("units",), data),
    ]
    checks: list[Any] = [
        c.TokenHeld(token),
        c.PathIsFree(namespace, path),
        c.HeldBy(namespace, path, new_claim.holder),
        c.RegisterHasVersion(namespace, path, 0),
    ]
    choices = [
        *[new_claim] * 16,
        *steps * 2,
        c.Transact((pick(checks),), tuple(rng.sample(steps, pick((1, 2))))),
        c.Amend(number, pick((c.KEEP, 1)), flag, pick((c.KEEP, 0, 900)), flag, data, *writer),
        c.RenewMany(tuple(claim.token for claim in claims if claim.token), 2_000, client.session, client.attach),
        c.Cancel(number),
        c.Adopt(token),
        c.Break(token, "stuck"),
        c.Ping((number,)),
        c.CreateSemaphore(namespace, ("units",), 3, data),
        c.ResizeSemaphore(namespace, ("units",), pick((1, 5))),
        c.DeleteSemaphore(namespace, ("units",), flag),
        c.CreateNamespace(namespace, config),
        c.AlterNamespace(namespace, config),
        c.PurgeRegisters(namespace, path, flag),
        Allow("team", bytes(32), grants, Quota(pick((0, 2)), pick((0, 3)), 0), pick((0, 1_500))),
        Revoke("team", b"", grants),
        pick((c.DropNamespace(namespace, flag), c.CloseSession(), c.EndSession(rng.randint(1, client.session + 1)))),
    ]
    if VERSION >= 6:
        choices.append(c.Withdraw((client.number, client.number + 2)))
    if VERSION >= 8:
        choices.append(c.Unblock(pick([record.claim for record in log.state.tombstones.records()] or [1]), "safe"))
    if VERSION >= 9:
        mark = c.Claim(namespace, (Resource(path),), new_claim.holder, data, 0, 0, False, mark_ms=pick((500, 5_000)))
        permit = replace(mark, resources=(Resource(path, Mode.COUNT, pick((1, 2)), 2),), wait_ms=new_claim.wait_ms)
        choices += [
            *[mark, permit, replace(new_claim, mark_ms=mark.mark_ms, once=True), c.Release(token, done=True)] * 4,
            replace(new_claim, wait_ms=0, any_of=True),
            c.Cancel(number, "no_progress"),
            c.Release(pick(list(log.state.marks.by_token) or [token]), loss="held_too_long"),
            c.ClearMarks(namespace, path, flag, "a replay"),
        ]
    if VERSION >= 10:
        names = tuple(map(Resource, sorted(set(rng.sample(PATHS, 3)))))
        terms = new_claim.holder, data, ttl_ms, new_claim.wait_ms, new_claim.detached
        choices += [c.ClaimAny(namespace, names, *terms, chain=new_claim.chain, count=pick((1, 1, 2)))] * 8
        rates = tuple(Resource(name.path, Mode.COUNT, pick((1, 2)), 2) for name in names)
        windows = tuple(pick((500, 5_000)) for _ in rates)
        choices += [c.ClaimPermits(namespace, rates, new_claim.holder, new_claim.wait_ms, windows)] * 8
        for record in log.state.marks.records()[-4:]:
            choices.append(c.AdjustPermit(record.namespace, record.path, record.token, pick((0, 1, 3))))
        fingerprint = pick((b"", bytes(32)))
        running = [claim.token for claim in log.state.claims.records() if claim.token and claim.mark_ms]
        choices += [c.Complete(pick(running or [token]), 0, 0, "", fingerprint, data)] * 4
        choices += [c.CompleteLate(namespace, path, new_claim.holder, 500, fingerprint, data)] * 2
    if VERSION >= 11:
        from lessor.core.wire.verifiers import derive_verifier  # noqa: PLC0415 - earlier releases lack it

        secret = bytes([rng.randrange(3)]) * 16
        choices += [*[c.BindSession(derive_verifier(secret))] * 6, c.ReportDeaths((secret,))]
    if VERSION >= 13:
        keyed = c.Claim(namespace, new_claim.resources, "http", data, pick((300, 10_000)), pick((0, 100, 1_500)), True)
        choices += [c.ClaimWithKey(bytes([rng.randrange(6)]) * 32, bytes([rng.random() < 0.1]) * 32, keyed)] * 12
        choices += [c.Acknowledge(tuple(log.state.claims.keys.by_claim)[:8])] * 2
    return pick(choices)


def _draw_command(rng: Random, log: Log, client: Client) -> c.Command:
    while True:
        operation = _draw_operation(rng, log, client)
        try:
            check_operation(operation)  # as a gateway does
        except BadRequest:
            continue
        return replace(client.command(operation, acknowledge=rng.random() < 0.5), strict=rng.random() < 0.05)


def _interrupt(rng: Random, log: Log, client: Client) -> None:
    """Log something other than a client's ordinary request."""
    proof = c.derive_proof(client.key)
    match rng.randrange(6):
        case 0:
            former = log.term
            log.elect()
            log.append(rng.choice((NoOp(), Batch(former, HOUR_MS, ()))))
        case 1:
            client.attach += 1
            log.run(client, c.AttachSession(client.session, client.key, client.attach, 5_000, "attached"))
            client.number = client.acked_below = client.attach * c.REQUEST_NUMBERS_PER_ATTACH
        case 2:
            log.batch([c.Command(0, 0, 0, 0, c.KeepAlive((client.session, client.number, client.acked_below, proof)))])
        case 3:
            log.append(Members(log.state.header.members.epoch + 1, (Voter(1, "tcp://a:1", 11),)))
        case _ if VERSION >= 7:
            report = c.ReportHost(log.state.clock_ms + rng.choice((0, 2_500)), (client.session, client.attach, proof))
            if VERSION >= 12:
                kept = [(token, client.session, client.attach) for token in list(log.state.claims.by_token)[:3]]
                renewals = c.ReportHost(0, (), sum(kept, ()), report.advance_to_ms)
                log.batch([c.Command(0, 0, 0, 0, renewals)])
            log.batch([c.Command(0, 0, 0, 0, report)])


def _random(seed: int) -> Log:
    rng, log = Random(seed), Log()  # noqa: S311 - it is meant to repeat
    delayed = c.CreateNamespace("other", c.NamespaceConfig(lock_delay_ms=3_000))
    log.run(log.connect(), delayed, Allow("team", bytes(32), (Grant(Right.HOLD, "default", ()),)))
    clients: list[Client] = []
    commands: list[c.Command] = []
    for _ in range(RANDOM_BATCHES):
        clients = [client for client in clients if log.state.open_sessions.get(client.session)]
        while len(clients) < 3:
            clients.append(log.connect(rng.choice(("", "", "team")), rng.choice((2_000, 10_000))))
        retries = commands[:1] if rng.random() < 0.1 else []
        commands = [_draw_command(rng, log, rng.choice(clients)) for _ in range(rng.randrange(6))]
        log.batch(retries + commands, rng.choice((0, 10, 100, 600)))
        if rng.random() < 0.15:
            _interrupt(rng, log, rng.choice(clients))
        if VERSION >= 10 and rng.random() < 0.2:
            log.batch([c.Command(0, 0, 0, 0, c.ReportDisconnects((rng.choice(clients).session,)))])
    return log


def record() -> list[list[Any]]:
    """Return each log's entries, digest and snapshot."""
    scripts: tuple[Callable[[], Log], ...] = (_mass_expiry, _backlog, _byte_quotas, _shared_renewals, _long_deadlock)
    if VERSION >= 10:
        scripts += (_crowded_marks, _long_absence)
    logs = [script() for script in scripts] + [_random(seed) for seed in range(RANDOM_LOGS)]
    return [[log.entries, *replay(log.entries)] for log in logs]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.parse_args()
    path = FOLDER / f"log-version-{VERSION}.bin"
    if path.exists():
        parser.error(f"{path} exists; delete it first, but only if state version {VERSION} is still unreleased")
    path.write_bytes(zlib.compress(dumps(record()), 9))
    print(f"recorded {path} with {Path(versions.__file__).resolve().parents[2]}")


if __name__ == "__main__":
    main()
