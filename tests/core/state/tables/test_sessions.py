"""Sessions: opening, takeover with the key, single and merged keepalives, and grace periods."""

from dataclasses import replace
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.errors import Corrupt
from lessor.core.state.machine import StateMachine
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import (
    FOREVER,
    REQUEST_NUMBERS_PER_ATTACH,
    Adopt,
    AttachSession,
    Cancel,
    CloseSession,
    CreateNamespace,
    EndSession,
    KeepAlive,
    NamespaceConfig,
    OpenSession,
    Ping,
    Release,
    Renew,
    derive_proof,
)
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.results import (
    ClaimPhase,
    Failed,
    KeepAliveResult,
    Pong,
    Released,
    Renewed,
    SessionClosed,
    SessionOpened,
)

from ....support.leases import StateDriver, check_consistent, claim
from ....support.tiers import mostly_slow

KEY, OTHER = b"k" * 16, b"o" * 16
PROOF = derive_proof(KEY)


class Service(StateDriver):
    """A state with one session whose key is known."""

    def __init__(self) -> None:
        super().__init__()
        self.anna = self.session(timeout_ms=2000, key=KEY)

    def attach(self, times: int, key: bytes = KEY, timeout_ms: int = 2000) -> Any:
        response = self.execute(0, AttachSession(self.anna, key, times, timeout_ms, "again"))
        check_consistent(self.state)
        return response

    def as_owner(self, attach: int, operation: Any) -> Any:
        """Send a request as the client that owns the given attachment."""
        return self.execute(self.anna, operation, number=attach * REQUEST_NUMBERS_PER_ATTACH + self.last_number + 1)


def error_code(response: Any) -> str:
    assert isinstance(response, Failed)
    assert format_reason(response)
    return response.code


def test_an_attached_session_keeps_its_leases_and_queue_positions() -> None:  # P7
    service = Service()
    ben = service.session(timeout_ms=60_000)
    service.claim(service.anna, "x")
    service.claim(ben, "y")
    service.claim(service.anna, "y", wait_ms=FOREVER)
    service.advance(1500)
    opened = service.attach(1)
    assert (opened.session, opened.expires_at_ms, opened.attach) == (service.anna, 3500, 1)
    pong = service.as_owner(1, Ping((1, 3)))
    assert [status.phase for status in pong.claims] == [ClaimPhase.HELD, ClaimPhase.WAITING]
    service.release(ben, 2)
    assert [status.phase for status in service.pop_notices(service.anna)] == [ClaimPhase.HELD]


def test_attaching_a_session_returns_the_state_of_all_its_claims() -> None:
    service = Service()
    ben = service.session(timeout_ms=60_000)
    service.claim(service.anna, "x", ttl_ms=9_000)
    service.claim(ben, "y")
    service.claim(service.anna, "y", wait_ms=FOREVER)
    service.advance(1000)
    opened = service.attach(1)
    assert [(info.path, info.phase, info.token, info.expires_at_ms) for info in opened.claims] == [
        (("x",), ClaimPhase.HELD, 1, 9_000),
        (("y",), ClaimPhase.WAITING, 0, 0),
    ]
    assert opened.cursor == 0
    service.release(ben, 2)
    again = service.attach(1)
    assert [info.phase for info in again.claims] == [ClaimPhase.HELD] * 2, "a repetition returns the current state"
    assert not service.state.open_sessions[service.anna].replies, "and none of it is stored (P10)"


def test_attaching_a_session_with_many_claims_returns_the_first_page(monkeypatch: Any) -> None:  # P10
    monkeypatch.setattr(limits, "LIST_PAGE_MAX", 3)
    service = Service()
    for name in ("c", "b", "a"):
        service.claim(service.anna, name)
    assert service.attach(1).cursor == 0
    last = service.as_owner(1, claim("d")).claim
    opened = service.attach(2)
    assert ["/".join(info.path) for info in opened.claims] == ["c", "b", "a"]
    assert opened.cursor == opened.claims[-1].claim == last - 1


def test_attaching_a_session_returns_no_more_claims_than_fit_into_a_response() -> None:  # P10
    service = Service()
    for position in range(9):
        service.execute(service.anna, replace(claim(f"x{position}"), data=b"d" * limits.DATA_BYTES_MAX))
    opened = service.attach(1)
    assert opened.cursor
    assert len(encode(opened)) < limits.PAGE_BYTES + 2 * limits.DATA_BYTES_MAX < limits.PACKET_BYTES_MAX


def test_the_former_client_of_a_session_learns_of_the_takeover() -> None:
    service = Service()
    service.attach(1)
    for operation in (Ping(()), claim("x")):
        assert error_code(service.as_owner(0, operation)) == "session_stolen"
    assert service.state.held == 0
    expires_at_ms = service.state.open_sessions[service.anna].record.expires_at_ms
    service.advance(500)
    service.as_owner(0, Ping(()))
    assert service.state.open_sessions[service.anna].record.expires_at_ms == expires_at_ms, (
        "it is not kept alive by a thief"
    )
    assert service.as_owner(1, claim("x")).phase == ClaimPhase.HELD


STRANGE = {
    "by its number alone": (0, 0),
    "with another session's key": (0, derive_proof(OTHER)),
    "under numbers of an attachment that is yet to come": (1, PROOF),
}
ACTS: list[Any] = [CloseSession(), Ping((1,)), claim("y"), Cancel(1), Release(1), Renew(1, 60_000), Adopt(1)]


@pytest.mark.parametrize("operation", mostly_slow(ACTS), ids=lambda one: type(one).__name__)
@pytest.mark.parametrize("mode", mostly_slow(STRANGE))
def test_requests_without_the_key_of_a_session_are_handled_as_if_it_did_not_exist(mode: str, operation: Any) -> None:
    service = Service()
    service.claim(service.anna, "x", ttl_ms=5_000)
    service.advance(500)
    before = service.state.snapshot()
    attach, proof = STRANGE[mode]
    command = service.command(
        service.anna, operation, number=attach * REQUEST_NUMBERS_PER_ATTACH + 9, acked_below=REQUEST_NUMBERS_PER_ATTACH
    )
    [response] = service.batch(replace(command, proof=proof))
    assert error_code(response) == "session_expired"
    alive = service.execute(
        0, KeepAlive((service.anna, attach * REQUEST_NUMBERS_PER_ATTACH + 9, REQUEST_NUMBERS_PER_ATTACH, proof))
    )
    assert alive == KeepAliveResult((0,))
    assert StateMachine.restore(before).open_sessions.records() == service.state.open_sessions.records(), (
        "nor kept alive"
    )
    assert service.state.claims.records() == StateMachine.restore(before).claims.records()


def test_the_former_client_cannot_use_a_session_even_with_the_new_request_numbers() -> None:
    service = Service()
    service.claim(service.anna, "x")
    service.execute(0, AttachSession(service.anna, KEY, 1, 2000, "the thief", OTHER))
    for attach, notices in ((0, "session_stolen"), (1, "session_expired"), (2, "session_expired")):
        command = service.command(service.anna, CloseSession(), number=attach * REQUEST_NUMBERS_PER_ATTACH + 9)
        assert error_code(service.batch(replace(command, proof=PROOF))[0]) == notices
    assert service.as_owner(1, Release(1)) == Released(), "the new client"


def test_any_session_can_renew_or_release_a_lease_with_its_token() -> None:  # tickets; TrexLock
    service = Service()
    ben = service.session()
    token = service.claim(service.anna, "x", ttl_ms=1_000).token
    assert service.renew(ben, token, 1_500) == Renewed(1_500)
    assert service.release(ben, token) == Released()
    phases = [status.phase for status in service.pop_notices(service.anna)]
    assert phases == [ClaimPhase.HELD, ClaimPhase.GONE], "the holder is notified of both"


def test_an_operator_ends_a_session_by_its_number_once() -> None:
    service = Service()
    service.claim(service.anna, "x")
    assert service.execute(0, EndSession(service.anna)) == SessionClosed(1)
    assert service.state.held == service.state.sessions == 0
    assert service.execute(0, EndSession(service.anna)) == SessionClosed(0), "a repetition has no effect"
    check_consistent(service.state)


def test_an_attachment_out_of_sequence_is_refused_and_a_repeated_one_gets_a_response_again() -> None:
    service = Service()
    assert isinstance(service.attach(3), SessionOpened)
    for times in (1, 2):
        assert error_code(service.attach(times)) == "out_of_sequence"
    assert service.attach(3) == SessionOpened(service.anna, 2000, 3), "the session has no claims"


def test_a_retry_after_a_repeated_attachment_still_finds_its_response() -> None:  # P6
    service = Service()
    service.attach(1)
    command = service.command(service.anna, claim("x"), number=REQUEST_NUMBERS_PER_ATTACH + 1)
    response = service.batch(command)
    service.attach(1)
    assert service.batch(command) == response
    assert service.state.held == 1


def test_an_attachment_drops_earlier_responses_and_refuses_late_requests() -> None:  # P6, P10
    service = Service()
    late = service.command(service.anna, claim("x"), number=7)
    service.attach(1)
    assert error_code(service.batch(late)[0]) == "session_stolen"
    assert service.state.held == 0
    assert not service.state.open_sessions[service.anna].replies


def test_a_wrong_key_attaches_no_session_and_keeps_none_alive() -> None:
    service = Service()
    assert error_code(service.attach(1, OTHER)) == "wrong_key"
    assert isinstance(service.as_owner(0, Ping(())), Pong), "the session was not taken over"
    service.advance(1000)
    service.attach(2, OTHER)
    service.advance(1000)
    assert error_code(service.attach(1)) == "session_expired"


def test_a_session_that_has_ended_cannot_be_attached() -> None:
    service = Service()
    service.advance(2000)
    assert error_code(service.attach(1)) == "session_expired"
    assert error_code(service.execute(0, AttachSession(99, KEY, 1, 2000, ""))) == "session_expired"


def test_attaching_may_change_the_timeout_but_does_not_shorten_the_current_one() -> None:  # P4
    service = Service()
    assert service.attach(1, timeout_ms=500).expires_at_ms == 2000
    service.advance(1800)
    assert service.as_owner(1, Ping(())).expires_at_ms == 2300


def test_many_sessions_are_kept_alive_by_one_command() -> None:
    service = Service()
    ben, carl = service.session(timeout_ms=2000), service.session(timeout_ms=2000, key=OTHER)
    service.execute(0, AttachSession(carl, OTHER, 1, 2000, ""))
    service.advance(1500)
    response = service.execute(0, KeepAlive((service.anna, 8, 0, PROOF, 99, 1, 0, 0, carl, 9, 0, derive_proof(OTHER))))
    assert response == KeepAliveResult((3500, 0, 1)), "alive; unknown; taken over"
    service.advance(500)
    assert service.state.open_sessions.get(ben) is None
    assert service.state.open_sessions.get(carl) is None, "a ping of a former owner kept nothing alive"
    check_consistent(service.state)


def test_a_merged_ping_acknowledges_responses_like_a_single_one() -> None:  # P10
    service = Service()
    service.execute(service.anna, claim("x"), number=5)
    assert len(service.state.open_sessions[service.anna].replies) == 1
    service.execute(0, KeepAlive((service.anna, 7, 6, PROOF)))
    assert not service.state.open_sessions[service.anna].replies


def test_merged_pings_with_a_wrong_field_count_are_corrupt() -> None:
    with pytest.raises(Corrupt, match="in groups of four"):
        Service().execute(0, KeepAlive((1, 2, 3)))


def test_after_a_leader_change_sessions_get_the_grace_period_of_their_namespace() -> None:
    leases = StateDriver()
    operator = leases.session(timeout_ms=600_000)
    leases.execute(operator, CreateNamespace("n", NamespaceConfig(session_grace_ms=3000)))
    there: Any = leases.execute(0, OpenSession(KEY, 1000, "", "n"))
    elsewhere: Any = leases.execute(0, OpenSession(OTHER, 1000, "", "other"))
    leases.advance(900)
    leases.lead()
    leases.advance(100)
    assert leases.state.open_sessions.get(elsewhere.session) is None
    leases.advance(3800)
    assert leases.state.open_sessions.get(there.session) is not None
    leases.advance(100)
    assert leases.state.open_sessions.get(there.session) is None, "900 + 1000 + 3000"


class CountingDict(dict[int, Any]):
    """A sessions table that counts full iterations."""

    passes = 0

    def values(self) -> Any:
        self.passes += 1
        return super().values()


@pytest.mark.parametrize("namespaces", [0, 1, 5])
def test_a_leader_change_iterates_the_sessions_once_for_any_number_of_namespaces(namespaces: int) -> None:  # P10
    leases = StateDriver()
    operator = leases.session(timeout_ms=600_000)
    for number in range(namespaces):
        leases.execute(operator, CreateNamespace(f"n{number}", NamespaceConfig(session_grace_ms=1000 * (number + 1))))
        leases.execute(0, OpenSession(bytes([number]) * 16, 1000, "", f"n{number}"))
    leases.state.open_sessions.by_number = found = CountingDict(leases.state.open_sessions.by_number)
    leases.lead()
    assert found.passes == min(namespaces, 1)
    ends_ms = [record.expires_at_ms for record in leases.state.open_sessions.records()[1:]]
    assert ends_ms == [1000 + 1000 * (number + 1) for number in range(namespaces)], "each has its own grace"


@pytest.mark.slow
def test_the_largest_keepalive_fits_in_a_batch() -> None:  # P10
    state = StateMachine()
    leases = StateDriver(state)
    leases.lead()
    keys = {number: b"\xff" * 8 + number.to_bytes(8, "big") for number in range(1, limits.PINGS_MERGED_MAX + 1)}
    opened = [(leases.session(key=key), derive_proof(key)) for key in keys.values()]
    leases.execute(0, KeepAlive(tuple(part for session, proof in opened for part in (session, 10, 0, proof))))
    (command,) = leases.log[-1].commands
    assert len(command) <= 32 * len(opened) < limits.BATCH_BYTES_MAX
