"""The gateway responds to every request once, reports indefinite outcomes, and bounds the requests in flight."""

import dataclasses
import random

import pytest

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.effects import ClientConnection
from lessor.core.gateway import ClientMessage
from lessor.core.members.membership import Membership
from lessor.core.wire import versions
from lessor.core.wire.codec import decode
from lessor.core.wire.commands import (
    AttachSession,
    Claim,
    Command,
    Describe,
    ListClaims,
    OpenSession,
    Operation,
    Ping,
    Release,
    Renew,
)
from lessor.core.wire.entries import Voter
from lessor.core.wire.messages import Leadership, Submit, Tick
from lessor.core.wire.requests import (
    Busy,
    Notice,
    Redirect,
    Rejected,
    Response,
    SessionStolen,
)
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import (
    SESSION_EXPIRED,
    SESSION_STOLEN,
    Failed,
    NotHeld,
    Released,
    Result,
    SessionOpened,
)

from ..support.gateways import ALICE, BOB, OWN_BALLOT, GatewayHarness, claim, request, status

LISTING = ListClaims("default", 0, 10)


@pytest.fixture
def leader() -> GatewayHarness:
    harness = GatewayHarness()
    assert harness.step(Leadership("leader", OWN_BALLOT, 2)) == []
    return harness


# --- forwarding ------------------------------------------------------------------------------------------------------


def response(number: int, result: Result) -> Response:
    return Response(number, 4_000, result, version=versions.LATEST)


def test_a_request_is_submitted_at_the_end_of_its_batch_and_its_outcome_returned(leader: GatewayHarness) -> None:
    requests = request(3, operation=claim(), acked_below=2)
    assert leader.step(ClientMessage(ALICE, requests), tick=False) == []
    assert leader.submitted == [], "other arrived requests join it"
    leader.step()
    assert leader.submitted == [(OWN_BALLOT, Command(leader.last_tag(), 7, 3, 2, claim()))]
    assert leader.apply([(leader.last_tag(), status(1))]) == [(ALICE, response(3, status(1)))]
    assert leader.gateway.response_count == 1


def test_requests_of_one_batch_are_submitted_together_in_order(leader: GatewayHarness) -> None:
    effects = [leader.gateway.step(ClientMessage(ALICE, request(number))) for number in range(1, 6)]
    assert not any(item.sends for item in effects)
    [submit] = leader.gateway.step(Tick(1)).sends
    assert isinstance(submit.message, Submit)
    assert [decode(command).number for command in submit.message.commands] == [1, 2, 3, 4, 5]
    assert leader.gateway.step(Tick(2)).sends == [], "once"


def test_no_tag_is_used_twice(leader: GatewayHarness) -> None:
    for round_ in range(5):
        leader.send_requests(*[request(number) for number in range(1, 4)])
        leader.step(Leadership("follower", NO_BALLOT, 0), Leadership("leader", Ballot(6 + round_, 2), 2))
    tags = [command.tag for _, command in leader.submitted]
    assert len(set(tags)) == len(tags) == 15
    assert 0 not in tags


# --- every request gets one response ------------------------------------------------------------------------------


def test_a_repeated_outcome_is_not_sent_again(leader: GatewayHarness) -> None:
    leader.send_requests(request(3))
    tag = leader.last_tag()
    assert len(leader.apply([(tag, Released())])) == 1
    assert leader.apply([(tag, Released())]) == []
    sent = [message for _, message in leader.step(Leadership("follower", Ballot(6, 1), 1))]
    assert sent == [Redirect(0, 1, "tcp://h1:7411", indefinite=False)], "only that it no longer leads"


def test_an_idle_client_is_redirected_once_after_a_leader_change(
    leader: GatewayHarness,
) -> None:  # P7: notices now come from the new leader
    leader.send_requests(request(3))
    leader.apply([(leader.last_tag(), Released())])
    assert len(leader.step(Leadership("follower", Ballot(6, 2), 2))) == 1
    assert leader.step(Leadership("follower", Ballot(7, 3), 3)) == [], "a follower sends no pushes"


def test_a_redirect_names_the_members(leader: GatewayHarness) -> None:
    voters = (Voter(1, "tcp://new:1", 5, 1), Voter(2, "tcp://h2:7411"))
    leader.step(Membership(1, (1, 2), is_voter=True, voters=voters), Leadership("follower", Ballot(6, 1), 1))
    members = ("tcp://new:1", "tcp://h2:7411", "tcp://h1:7411")
    assert leader.send_requests(request(3)) == [(ALICE, Redirect(3, 1, "tcp://new:1", False, 1, members))]


def test_a_node_that_has_moved_to_the_stored_address_of_the_leader_does_not_redirect_to_itself(leader) -> None:
    swapped = (Voter(1, "tcp://h2:7411", 5), Voter(2, "tcp://h1:7411", 6))
    leader.step(Membership(1, (1, 2), is_voter=True, voters=swapped), Leadership("follower", Ballot(6, 1), 1))
    [(_, redirect)] = leader.send_requests(request(3))
    assert redirect.endpoint == leader.gateway.status(1).leader_endpoint == "tcp://h1:7411"


def test_an_outcome_with_an_unknown_tag_is_ignored(leader: GatewayHarness) -> None:
    assert leader.apply([(77, Released()), (0, NotHeld())]) == []


def test_a_retry_during_the_first_request_is_also_answered_over_its_own_connection(leader: GatewayHarness) -> None:
    """The state machine applies it only once, since both copies have the same session and number (P6)."""
    leader.send_requests(request(3))
    leader.send_requests(request(3), connection=BOB)
    first, second = [command for _, command in leader.submitted]
    assert (first.session, first.number) == (second.session, second.number)
    assert first.tag != second.tag
    assert leader.apply([(second.tag, Released()), (first.tag, Released())]) == [
        (BOB, response(3, Released())),
        (ALICE, response(3, Released())),
    ]


@pytest.mark.parametrize("operation", [claim(), Ping((5,)), OpenSession(bytes(16), 10_000, "", "default"), LISTING])
def test_retries_of_a_pending_request_add_no_work(leader: GatewayHarness, operation: Operation) -> None:
    """Otherwise a queue that is longer than the clients' timeout grows faster than it drains (P12)."""
    leader.send_requests(*[request(3, operation=operation)] * 3)
    for _ in range(limits.SCANS_PER_CLIENT_MAX):
        assert leader.send_requests(request(3, operation=operation, acked_below=2)) == []
    assert len(leader.submitted) == 1
    assert leader.apply([(leader.last_tag(), Released())]) == [(ALICE, response(3, Released()))]


def test_retries_of_a_pending_request_use_no_quota(leader: GatewayHarness) -> None:
    limited = dataclasses.replace(ALICE, key_name="app", requests_max=2)
    requests = [request(number, operation=claim()) for number in (3, 3, 3, 4)]
    assert leader.send_requests(*requests, connection=limited) == []
    assert len(leader.submitted) == 2


def test_a_retry_is_submitted_again_once_its_response_may_have_been_lost(leader: GatewayHarness) -> None:
    leader.send_requests(request(3))
    leader.apply([(leader.last_tag(), Released())])
    leader.send_requests(request(3))
    leader.step(Leadership("leader", Ballot(6, 2), 2))
    leader.send_requests(request(3))
    assert [ballot for ballot, _ in leader.submitted] == [OWN_BALLOT, OWN_BALLOT, Ballot(6, 2)]


@pytest.mark.parametrize("change", [{"session": 8}, {"proof": 1}, {"operation": Release(4)}])
def test_a_different_request_with_the_same_number_is_not_a_retry(leader: GatewayHarness, change: dict) -> None:
    leader.send_requests(request(3), dataclasses.replace(request(3), **change))
    first, second = [command.tag for _, command in leader.submitted]
    assert len(leader.apply([(first, Released()), (second, NotHeld())])) == 2


def test_two_clients_with_the_same_request_numbers_get_their_own_responses(leader: GatewayHarness) -> None:
    leader.send_requests(request(1, session=7))
    leader.send_requests(request(1, session=8), connection=BOB)
    first, second = [command.tag for _, command in leader.submitted]
    assert leader.apply([(first, Released()), (second, NotHeld())]) == [
        (ALICE, response(1, Released())),
        (BOB, response(1, NotHeld())),
    ]


def test_every_request_gets_exactly_one_response_in_random_runs(rng: random.Random) -> None:
    """A request is pending until it gets a response; a final leader change flushes the remaining ones."""
    harness = GatewayHarness()
    requested: list[tuple[ClientConnection, int]] = []
    leading = NO_BALLOT
    old: list[tuple[Ballot, int]] = []  # submitted commands, to be answered late, repeatedly, or under another ballot
    for turn in range(1, 1500):
        match rng.randrange(8):
            case 0:
                leading = Ballot(turn, rng.choice((1, 2, 2, 3)))
                role = "leader" if leading.node == 2 else "follower"
                harness.step(Leadership(role, leading, leading.node), tick=rng.random() < 0.5)
            case 1:
                harness.step(Leadership("candidate", NO_BALLOT, 0), tick=rng.random() < 0.5)
            case 2 if old:
                ballot, tag = rng.choice(old)
                harness.apply([(tag, Released())], ballot)
            case 3 if old:
                ballot, _ = old[-1]
                harness.apply([(tag, NotHeld()) for _, tag in rng.sample(old, min(5, len(old)))], ballot)
            case _:
                connection = rng.choice((ALICE, BOB))
                numbers = [len(requested) + more for more in range(1, rng.randrange(1, 5))]
                requested += [(connection, number) for number in numbers]
                requests = [ClientMessage(connection, request(number)) for number in numbers]
                harness.step(*requests, tick=rng.random() < 0.8)
        old = [(ballot, command.tag) for ballot, command in harness.submitted[-20:]]
    harness.step(Leadership("follower", Ballot(10_000, 3), 3))
    responded = [(to, number) for to, message in harness.sent if (number := getattr(message, "number", 0))]
    assert sorted(responded, key=repr) == sorted(requested, key=repr)
    assert {type(message) for _, message in harness.sent} == {Response, Redirect}
    assert harness.gateway._term.pending == harness.gateway._term.pending_by_number == {}
    assert harness.gateway._term.pending_bytes == 0


# --- leadership ------------------------------------------------------------------------------------------------------


def test_a_node_that_knows_no_leader_responds_with_a_definite_redirect(leader: GatewayHarness) -> None:
    harness = GatewayHarness()
    assert harness.send_requests(request(3)) == [(ALICE, Redirect(3, 0, "", indefinite=False))]
    assert harness.submitted == []


def test_a_redirect_from_a_follower_is_definite() -> None:  # P9: definite
    harness = GatewayHarness()
    harness.step(Leadership("follower", Ballot(4, 3), 3))
    redirect = Redirect(3, 3, "tcp://h3:7411", indefinite=False)
    assert harness.send_requests(request(3), request(3)) == [(ALICE, redirect)] * 2
    assert harness.submitted == []


def test_a_follower_redirects_without_checking_or_remembering_anything() -> None:
    harness = GatewayHarness()
    harness.step(Leadership("follower", Ballot(4, 3), 3))
    [(_, response)] = harness.send_requests(request(3, operation=claim("")))
    assert isinstance(response, Redirect)
    assert not harness.gateway._term.connections


@pytest.mark.parametrize(
    ("after", "endpoint"),
    [
        (Leadership("follower", Ballot(6, 3), 3), "tcp://h3:7411"),
        (Leadership("follower", NO_BALLOT, 0), ""),
        (Leadership("candidate", NO_BALLOT, 0), ""),
        (Leadership("leader", Ballot(6, 2), 2), "tcp://h2:7411"),
    ],
)
def test_a_leader_change_redirects_all_requests_in_flight_as_indefinite(
    leader: GatewayHarness, after: Leadership, endpoint: str
) -> None:  # P9: it was forwarded, and a later leader may find it
    leader.send_requests(request(3), request(4))
    leader.send_requests(request(9, session=8), connection=BOB)
    assert leader.step(after) == [
        (ALICE, Redirect(3, after.leader, endpoint, indefinite=True)),
        (ALICE, Redirect(4, after.leader, endpoint, indefinite=True)),
        (BOB, Redirect(9, after.leader, endpoint, indefinite=True)),
    ]
    assert leader.step(after) == [], "once"


def test_requests_not_yet_submitted_are_dropped_at_a_leader_change(leader: GatewayHarness) -> None:
    leader.step(ClientMessage(ALICE, request(3)), tick=False)
    [(_, response)] = leader.step(Leadership("leader", Ballot(6, 2), 2))
    assert isinstance(response, Redirect)
    assert leader.submitted == []


def test_a_repeated_message_about_the_same_leader_changes_nothing(leader: GatewayHarness) -> None:
    leader.send_requests(request(3))
    assert leader.step(Leadership("leader", OWN_BALLOT, 2)) == []
    assert leader.apply([(leader.last_tag(), Released())]) == [(ALICE, response(3, Released()))]


def test_tags_of_an_old_ballot_never_get_a_response(leader: GatewayHarness) -> None:
    leader.send_requests(request(3))
    old_tag = leader.last_tag()
    leader.step(Leadership("leader", Ballot(6, 2), 2))
    leader.send_requests(request(4))
    new_tag = leader.last_tag()
    sent = len(leader.sent)
    for ballot in (OWN_BALLOT, NO_BALLOT, Ballot(7, 2), Ballot(6, 1)):
        assert leader.apply([(old_tag, Released()), (new_tag, Released())], ballot) == []
    assert leader.apply([(old_tag, Released())], Ballot(6, 2)) == []
    assert leader.apply([(new_tag, NotHeld())], Ballot(6, 2)) == [(ALICE, response(4, NotHeld()))]
    assert len(leader.sent) == sent + 1


# --- bounds ----------------------------------------------------------------------------------------------------------


def test_too_many_requests_in_flight_get_busy_until_others_finish(
    leader: GatewayHarness, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    monkeypatch.setattr(limits, "GATEWAY_IN_FLIGHT_MAX", 3)
    sent = leader.send_requests(*[request(number) for number in range(1, 6)])
    assert sent == [(ALICE, Busy(4, limits.SHED_RETRY_MS)), (ALICE, Busy(5, limits.SHED_RETRY_MS))]
    assert [command.number for _, command in leader.submitted] == [1, 2, 3]
    leader.apply([(leader.submitted[0][1].tag, Released())])
    assert leader.send_requests(request(4), request(5)) == [(ALICE, Busy(5, limits.SHED_RETRY_MS))]
    assert leader.gateway.busy_count == 3


def test_too_many_bytes_in_flight_get_busy_but_smaller_requests_are_accepted(
    leader: GatewayHarness, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    monkeypatch.setattr(limits, "GATEWAY_IN_FLIGHT_BYTES_MAX", 2_500)
    large = [request(number, operation=claim(data=bytes(1_000))) for number in range(1, 4)]
    assert leader.send_requests(*large) == [(ALICE, Busy(3, limits.SHED_RETRY_MS))]
    assert leader.send_requests(request(4)) == []
    tags = [command.tag for _, command in leader.submitted]
    leader.apply([(tag, status(tag)) for tag in tags])
    assert leader.gateway._term.pending_bytes == 0
    assert leader.send_requests(large[2]) == []


def test_a_leader_change_clears_the_requests_in_flight(leader: GatewayHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "GATEWAY_IN_FLIGHT_MAX", 2)
    leader.send_requests(request(1), request(2))
    assert leader.send_requests(request(3)) == [(ALICE, Busy(3, limits.SHED_RETRY_MS))]
    leader.step(Leadership("leader", Ballot(6, 2), 2))
    assert leader.send_requests(request(3), request(4)) == []


def test_busy_and_rejected_requests_leave_no_trace(leader: GatewayHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "GATEWAY_IN_FLIGHT_MAX", 0)
    leader.send_requests(request(1), request(2, operation=claim("")))
    assert [type(message) for _, message in leader.sent] == [Busy, Rejected]
    assert leader.submitted == []
    assert not leader.gateway._term.pending
    assert not leader.gateway._term.connections
    assert leader.step(Leadership("follower", Ballot(6, 1), 1)) == []


@pytest.mark.parametrize(
    "operation",
    [
        claim(""),
        claim("a\nb"),
        claim("x" * (limits.NAME_BYTES_MAX + 1)),
        claim(data=bytes(limits.DATA_BYTES_MAX + 1)),
        Claim("default", (), "me", b"", 0, 0, detached=False),
        Claim("default", (Resource(("a",)),), "me", b"", limits.TTL_MS_MIN - 1, 0, detached=False),
        Claim("default", (Resource(("a",)),), "me", b"", 0, 0, detached=True),
        OpenSession(b"short", 10_000, ""),
        OpenSession(bytes(limits.SESSION_KEY_BYTES), limits.SESSION_TIMEOUT_MS_MAX + 1, ""),
        Renew(1, limits.TTL_MS_MAX + 1),
        Describe("", ("a",)),
        ListClaims("", 0, limits.LIST_PAGE_MAX + 1),
    ],
)
def test_an_invalid_request_is_rejected_with_the_reason(leader: GatewayHarness, operation: Operation) -> None:
    [(connection, response)] = leader.send_requests(request(3, operation=operation))
    assert connection == ALICE
    assert isinstance(response, Rejected)
    assert response.number == 3
    assert len(response.reason) > 10
    assert leader.submitted == []


def test_p11_a_command_too_large_for_a_log_entry_is_refused(
    leader: GatewayHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "BATCH_BYTES_MAX", 100)
    [(connection, response)] = leader.send_requests(request(3, operation=OpenSession(b"k" * 16, 10_000, "x" * 100)))
    assert connection == ALICE
    assert isinstance(response, Rejected)
    assert response.number == 3
    assert "at most 100 bytes" in response.reason
    assert leader.submitted == []


# --- pushes ----------------------------------------------------------------------------------------------------------


def test_a_push_goes_to_the_connection_that_its_session_used_last(leader: GatewayHarness) -> None:
    notices = [Notice(session, 4_000, status(session)) for session in (7, 8)]
    leader.bind_session(7, ALICE)
    leader.bind_session(8, ALICE)
    leader.bind_session(7, BOB)
    assert leader.apply([], notices=notices) == [(BOB, notices[0]), (ALICE, notices[1])]
    leader.ping(7, 9_000, ALICE)
    assert leader.apply([], notices=notices[:1]) == [(ALICE, notices[0])]


@pytest.mark.parametrize("code", [SESSION_EXPIRED, SESSION_STOLEN])
def test_a_connection_that_only_names_a_session_gets_no_pushes(leader: GatewayHarness, code: str) -> None:
    notice = Notice(7, 4_000, status(7))
    leader.bind_session(7, ALICE)
    leader.send_requests(request(5), connection=BOB)
    assert leader.apply([], notices=[notice]) == [(ALICE, notice)], "until the owner of the session is known"
    leader.apply([(leader.last_tag(), Failed(code, "as it is"))])
    leader.send_requests(request(6, operation=Describe("default", ("job",))), connection=BOB)
    leader.apply([(leader.last_tag(), NotHeld())])
    leader.ping(7, 0 if code == SESSION_EXPIRED else 1, BOB)
    assert leader.apply([], notices=[notice]) == [(ALICE, notice)]


def test_pushes_follow_an_attached_session_and_its_former_client_is_notified(leader: GatewayHarness) -> None:
    leader.bind_session(7, ALICE)
    attach = AttachSession(7, bytes(limits.SESSION_KEY_BYTES), 1, 10_000, "successor")
    opened = SessionOpened(7, 14_000, 1)
    for sent in (
        [(BOB, response(1, opened)), (ALICE, SessionStolen(7, 1))],
        [(BOB, response(1, opened))],
    ):
        leader.send_requests(request(1, session=0, operation=attach), connection=BOB)
        assert leader.apply([(leader.last_tag(), opened)]) == sent, "reported exactly once"
    notice = Notice(7, 4_000, status(7))
    assert leader.apply([], notices=[notice]) == [(BOB, notice)]


def test_a_push_follows_the_responses_of_its_batch(leader: GatewayHarness) -> None:
    leader.send_requests(request(1))
    notice = Notice(7, 4_000, status(9))
    responses = leader.apply([(leader.last_tag(), Released())], notices=[notice])
    assert responses == [(ALICE, response(1, Released())), (ALICE, notice)]


def test_a_push_for_a_session_without_a_known_connection_is_dropped(leader: GatewayHarness) -> None:
    leader.send_requests(request(1, session=0, operation=OpenSession(bytes(limits.SESSION_KEY_BYTES), 10_000, "")))
    assert leader.apply([], notices=[Notice(9, 4_000, status(1)), Notice(0, 4_000, status(1))]) == []


def test_connections_are_forgotten_with_the_leadership(leader: GatewayHarness) -> None:
    leader.send_requests(request(1))
    ballot = Ballot(6, 2)
    leader.step(Leadership("leader", ballot, 2))
    assert leader.apply([], ballot, [Notice(7, 4_000, status(1))]) == []


def test_beyond_the_limit_the_least_recently_active_session_gets_no_pushes(
    leader: GatewayHarness, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    monkeypatch.setattr(limits, "CONNECTIONS_TRACKED_MAX", 3)
    for session in (1, 2, 3, 1, 4):
        leader.bind_session(session, ALICE)
    notices = [Notice(session, 4_000, status(1)) for session in (1, 2, 3, 4)]
    assert [message for _, message in leader.apply([], notices=notices)] == [notices[0], notices[2], notices[3]]


@pytest.mark.parametrize("leader", [0, 2])
def test_the_only_node_sends_its_clients_nowhere_else(leader: int) -> None:
    """Its address may be 127.0.0.1, where a client on another machine would find another cluster."""
    harness = GatewayHarness()
    harness.step(Membership(1, (2,), is_voter=True, voters=(Voter(2, "tcp://127.0.0.1:7411"),)))
    harness.step(Leadership("leader", OWN_BALLOT, 2))
    harness.send_requests(request(1))
    [(_, redirect)] = harness.step(Leadership("leader" if leader else "follower", Ballot(6, 2), leader))
    assert redirect == Redirect(1, leader, "", indefinite=True)
