"""What a key leaves behind counts against its byte quota, even if it stores nothing on purpose (P10)."""

from dataclasses import replace
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.access import Allow, Grant, Right
from lessor.core.wire.commands import AttachSession, Claim, OpenSession, Pin, Ping, PutRegister, Release, Renew
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import Failed, Register, Released, Renewed, SessionOpened

from ....support.leases import StateDriver, replay_log

QUOTA = 10_000
RESERVE = 20_000


@pytest.fixture(autouse=True)
def small_reserve(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "KEY_RESERVE_BYTES", RESERVE)


class Service(StateDriver):
    def __init__(self, version: int = versions.LATEST) -> None:
        super().__init__(version=version)
        rule = Allow("guest", b"g" * 32, (Grant(Right.HOLD, "default", ()),), bytes_max=QUOTA)
        self.execute(self.session(timeout_ms=10**9), rule)

    def run(self, operation: Any, session: int = 0, *, acknowledge: bool = True) -> Any:
        command = self.command(session, operation, acked_below=self.last_number + 1 if acknowledge else 0)
        return self.batch(replace(command, key_name="guest", restricted=True))[0]

    def open(self, number: int) -> int:
        return self.run(OpenSession(b"%16d" % number, 10**6, "")).session

    def hold(self, session: int, name: str, ttl_ms: int) -> int:
        return self.run(Claim("default", (Resource((name,)),), "h", b"", ttl_ms, 0, detached=False), session).token

    def hoard_replies(self, sessions: list[int]) -> None:
        for session in sessions * limits.REPLIES_WHEN_FULL_MAX:
            self.run(Pin("default", ("x" * 1000,), "refused, and echoed in the reply"), session, acknowledge=False)

    @property
    def usage(self) -> int:
        return self.state.context.size.bytes_by_owner["guest"]

    def check_replicas(self) -> None:  # P1
        assert replay_log(self.log).snapshot() == self.state.snapshot()
        assert StateMachine.restore(self.state.snapshot()).context.size == self.state.context.size


def test_unacknowledged_replies_are_bounded_across_sessions() -> None:
    service = Service()
    sessions = [service.open(number) for number in range(20)]
    token = service.hold(sessions[0], "x", 60_000)
    service.hoard_replies(sessions)
    assert service.usage < QUOTA + RESERVE + 2_000
    service.check_replicas()
    for session in sessions[1:]:
        service.run(Release(10**6), session)
    assert service.run(Release(token), sessions[0]) == Released(), "acknowledging the replies ends the refusals"


def test_one_sessions_hoard_does_not_cost_another_its_leases() -> None:
    service = Service()
    worker, *others = [service.open(number) for number in range(20)]
    tokens = [service.hold(worker, f"shard-{number}", 60_000) for number in range(10)]
    service.hoard_replies(others)
    service.run(Ping(()), worker)
    assert {type(service.run(Renew(token, 0), worker, acknowledge=False)) for token in tokens} == {Renewed}
    assert service.run(Release(tokens[0]), worker) == Released()
    service.check_replicas()


def test_unacknowledged_renewals_are_bounded_too() -> None:
    service = Service()
    sessions = [service.open(number) for number in range(20)]
    service.hoard_replies(sessions)
    before = service.usage
    for session in sessions * limits.REPLIES_WHEN_FULL_MAX:
        service.run(Renew(10**6, 0), session, acknowledge=False)
    assert service.usage - before <= 2 * limits.REPLY_BYTES_TYPICAL * len(sessions)


def test_the_bound_on_replies_waits_for_its_state_version() -> None:
    service = Service(versions.STRICT_BYTE_QUOTAS - 1)
    service.hoard_replies([service.open(number) for number in range(20)])
    assert service.usage > 5 * (QUOTA + RESERVE)


def test_opening_sessions_cannot_go_beyond_the_reserve() -> None:
    service = Service()
    results = [service.run(OpenSession(b"%16d" % number, 10**6, "d" * 1000)) for number in range(1, 40)]
    opened = [result for result in results if isinstance(result, SessionOpened)]
    assert isinstance(results[-1], Failed)
    assert QUOTA < service.usage <= QUOTA + RESERVE
    assert service.state.header.last_session == opened[-1].session, "a refusal uses up no number"
    service.check_replicas()


def test_attaching_cannot_grow_sessions_beyond_the_reserve() -> None:
    service = Service()
    sessions = {number: service.open(number) for number in range(50)}
    results = [
        service.run(AttachSession(session, b"%16d" % number, 1, 10**6, "d" * 1000))
        for number, session in sessions.items()
    ]
    assert (type(results[0]), type(results[-1])) == (SessionOpened, Failed)
    assert service.usage <= QUOTA + RESERVE
    assert isinstance(service.run(AttachSession(sessions[49], b"%16d" % 49, 1, 10**6, "")), SessionOpened)


def test_tombstones_are_charged_and_give_way_to_writes() -> None:
    service = Service()
    session = service.open(1)
    token, before = service.hold(session, "kept", 60_000), service.state.context.size.total_bytes
    for number in range(50):
        service.hold(session, f"{number:01000}", 100)
        service.advance(100)
    assert QUOTA // 2 < service.usage <= QUOTA
    assert service.state.context.size.total_bytes - before <= QUOTA
    assert service.state.tombstones.find("default", (f"{49:01000}",)) is not None, "the latest ones are kept"
    assert isinstance(service.run(PutRegister("default", ("kept",), token, 0, bytes(QUOTA - 2_000)), session), Register)
    service.check_replicas()
