"""Every way to make one log entry end or grant many claims."""

from dataclasses import replace

from lessor.core import limits
from lessor.core.wire.commands import (
    FOREVER,
    CreateNamespace,
    CreateSemaphore,
    DeleteSemaphore,
    DropNamespace,
    EndSession,
    NamespaceConfig,
    Pin,
    Unpin,
)
from lessor.core.wire.resources import Mode, Resource

from .leases import NAMESPACE, claim

BUDGET, COUNT = 3, 30
READER = Resource(("x",), Mode.READ)


def set_budget(monkeypatch, budget):
    for name in ("ENTRY_WORK_MAX", "COMMAND_WORK_MIN", "CLAIMS_SCANNED_PER_WORK"):
        monkeypatch.setattr(limits, name, budget)


def has_backlog(state):
    return 0 < state.next_deadline_ms() <= max(state.clock_ms, 1)


def drain(leases):
    for _ in range(10 * COUNT):
        if not has_backlog(leases.state):
            return
        leases.batch()
    raise AssertionError("the backlog never ends")


def ask(leases, session, resource, wait_ms=FOREVER, **options):
    return leases.execute(session, replace(claim("x", wait_ms=wait_ms, **options), resources=(resource,)))


def ask_many(leases, resource, **options):
    session = leases.session()
    for _ in range(COUNT):
        ask(leases, session, resource, **options)
    return session


def hold_many(leases, **options):
    session = leases.session()
    for number in range(1, COUNT + 1):
        leases.claim(session, f"n{number}", **options)
    return session


def lease_expiry(leases):
    hold_many(leases, ttl_ms=1000)
    leases.advance(1000)


def wait_timeouts(leases):
    ask_many(leases, Resource(("x",), Mode.WRITE), wait_ms=1000)
    leases.advance(1000)


def session_expiry(leases):
    hold_many(leases)
    leases.advance(10_000)


def many_sessions(leases):
    for _ in range(COUNT):
        leases.session()
    leases.advance(10_000)


def detachment(leases):
    hold_many(leases, ttl_ms=60_000)
    leases.advance(10_000)


def session_close(leases):
    leases.close(hold_many(leases))


def session_break(leases):
    leases.execute(0, EndSession(hold_many(leases)))


def namespace_drop(leases):
    leases.execute(leases.session(), CreateNamespace("batch", NamespaceConfig(lock_delay_ms=500)))
    leases.execute(hold_many(leases, namespace="batch", ttl_ms=5000), DropNamespace("batch", force=True))


def lock_delays(leases):
    namespace_drop(leases)
    drain(leases)
    leases.advance(500)


def semaphore_deletion(leases):
    leases.execute(leases.session(), CreateSemaphore(NAMESPACE, ("x",), COUNT // 2, b""))
    leases.execute(ask_many(leases, Resource(("x",), Mode.COUNT, 1)), DeleteSemaphore(NAMESPACE, ("x",), force=True))


def run_of_grants(leases):
    token = leases.claim(leases.session(), "x").token
    leases.release(ask_many(leases, READER), token)


def observers(leases):
    token = leases.claim(leases.session(), "x").token
    leases.release(ask_many(leases, Resource(("x",), Mode.OBSERVE)), token)


def last_unpin(leases):
    session = ask_many(leases, READER, ttl_ms=1000)
    leases.execute(session, Pin(NAMESPACE, ("x",), "e"))
    leases.advance(1000)
    leases.execute(session, Unpin(NAMESPACE, ("x",), "e"))


BURSTS = [
    lease_expiry,
    wait_timeouts,
    session_expiry,
    many_sessions,
    detachment,
    session_close,
    session_break,
    namespace_drop,
    lock_delays,
    semaphore_deletion,
    run_of_grants,
    observers,
    last_unpin,
]
