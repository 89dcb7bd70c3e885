"""YDB coordination node and session semantics, also with a restart or an election after each command."""

import pytest

from lessor.core import limits
from lessor.core.errors import BadRequest
from lessor.core.wire.commands import (
    KEEP,
    Adopt,
    AlterNamespace,
    Amend,
    Break,
    Cancel,
    CloseSession,
    CreateNamespace,
    CreateSemaphore,
    DeleteSemaphore,
    DescribeNamespace,
    DropNamespace,
    KeepAlive,
    NamespaceConfig,
    OpenSession,
    Operation,
    Pin,
    Ping,
    Release,
    Renew,
    Unpin,
    UpdateSemaphore,
    derive_proof,
)
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.results import KeepAliveResult

from .service import Refused, Service, User

KEY = b"another key, 16 b"[:16]


# --- nodes (here: namespaces) ----------------------------------------------------------------------------------------


def test_coordination_node_lifecycle(anna: User) -> None:
    config = NamespaceConfig(default_ttl_ms=30_000, session_grace_ms=10_000)
    anna.execute(CreateNamespace("jobs", config))
    described = anna.execute(DescribeNamespace("jobs"))
    assert (described.created, described.config, described.claims) == (True, config, 0)
    anna.execute(DropNamespace("jobs", force=False))
    assert not anna.execute(DescribeNamespace("jobs")).created
    with pytest.raises(Refused, match="no_such_namespace"):
        anna.execute(DropNamespace("jobs", force=False))


def test_creating_an_existing_namespace_is_refused_and_changes_nothing(anna: User) -> None:
    config = NamespaceConfig(default_ttl_ms=30_000)
    anna.execute(CreateNamespace("jobs", config))
    with pytest.raises(Refused, match="namespace_exists"):
        anna.execute(CreateNamespace("jobs", NamespaceConfig()))
    assert anna.execute(DescribeNamespace("jobs")).config == config


def test_alter_namespace_keeps_omitted_settings(anna: User) -> None:
    anna.execute(CreateNamespace("jobs", NamespaceConfig(default_ttl_ms=30_000, claims_max=5)))
    anna.execute(AlterNamespace("jobs", NamespaceConfig(KEEP, 60_000, KEEP, KEEP, KEEP)))
    described = anna.execute(DescribeNamespace("jobs"))
    assert described.config == NamespaceConfig(default_ttl_ms=30_000, ttl_max_ms=60_000, claims_max=5)
    with pytest.raises(Refused, match="no_such_namespace"):
        anna.execute(AlterNamespace("others", NamespaceConfig()))


def test_dropping_a_namespace_in_use_needs_force(service: Service, anna: User) -> None:
    anna.execute(CreateNamespace("jobs", NamespaceConfig()))
    user = service.user(namespace="jobs")
    with pytest.raises(Refused, match="namespace_in_use"):
        anna.execute(DropNamespace("jobs", force=False))
    turn = user.lock("x")
    anna.execute(DropNamespace("jobs", force=True))
    assert turn.gone
    assert [format_reason(notice) for notice in user.notices] == ["its namespace was dropped"]


def test_namespace_settings_apply_only_to_its_own_claims(service: Service, anna: User) -> None:
    anna.execute(CreateNamespace("jobs", NamespaceConfig(default_ttl_ms=5000, claims_max=2)))
    user = service.user(namespace="jobs")
    by_default, longer = user.lock("x"), user.lock("y", ttl=30)
    with pytest.raises(Refused, match="too_many: there are 2 claims in namespace 'jobs'"):
        user.lock("z")
    plain = anna.lock("x")
    service.wait(5)
    assert (by_default.gone, longer.held, plain.held) == (True, True, True)
    assert user.lock("z").held


def test_invalid_namespace_settings_are_refused(anna: User) -> None:
    with pytest.raises(BadRequest, match=r"grace .* 60 s"):
        anna.execute(CreateNamespace("jobs", NamespaceConfig(session_grace_ms=60_001)))
    with pytest.raises(BadRequest, match="default TTL is longer"):
        anna.execute(CreateNamespace("jobs", NamespaceConfig(default_ttl_ms=2000, ttl_max_ms=1000)))


# --- starting and resuming -------------------------------------------------------------------------------------------


def test_session_numbers_grow_and_are_never_reused(service: Service) -> None:
    first, second = service.user(), service.user()
    second.stop()
    third = service.user()
    assert first.session < second.session < third.session


def test_a_session_is_resumed_within_its_timeout_with_its_leases_and_waits(
    service: Service, anna: User, ben: User
) -> None:
    mine = ben.lock("mine")
    anna.lock("theirs")
    waiting = ben.lock("theirs")
    service.wait(50)
    anna.ping()
    ben.attach(1)
    assert (mine.held, waiting.waiting) == (True, True)
    service.wait(50)
    assert (mine.held, waiting.waiting) == (True, True), "its timeout counts from the attachment"


def test_an_expired_session_cannot_be_resumed(service: Service, anna: User) -> None:
    service.wait(61)
    with pytest.raises(Refused, match="session_expired"):
        anna.attach(1)


def test_an_outdated_attachment_is_refused_and_an_equal_one_is_a_retry(anna: User) -> None:
    first = anna.attach(3)
    with pytest.raises(Refused, match="out_of_sequence"):
        anna.attach(2)
    anna.attached = 3
    again = anna.attach(3)
    assert (again.session, again.attach) == (first.session, first.attach)


def test_taking_over_a_session_needs_its_key(anna: User) -> None:
    lock = anna.lock("x")
    with pytest.raises(Refused, match="wrong_key"):
        anna.attach(1, key=KEY)
    assert lock.held
    assert anna.attach(1).attach == 1


def test_the_former_owner_of_a_session_is_refused_every_request(service: Service, anna: User) -> None:
    lock = anna.lock("x")
    thief = service.user()
    thief.session, thief.key = anna.session, anna.key
    thief.attach(1)
    for operation in (Ping(()), Release(lock.token), CloseSession()):
        with pytest.raises(Refused, match="session_stolen"):
            anna.execute(operation)
    assert service._leases.execute(0, KeepAlive((anna.session, 99, 0, derive_proof(anna.key)))) == KeepAliveResult((1,))
    assert thief.release(lock.token)


def test_attaching_can_change_timeout_and_description(service: Service, anna: User) -> None:
    anna.attach(1, timeout=120.0, description="the second process of anna")
    [info] = [info for info in anna.listed("sessions") if info.number == anna.session]
    assert (info.timeout_ms, info.description, info.attach) == (120_000, "the second process of anna", 1)
    service.wait(119)
    assert anna.ping().expires_at_ms > service.state.clock_ms + 119_000


def test_sessions_are_listed_with_their_held_and_waiting_counts(service: Service, ben: User) -> None:
    user = service.user("worker", description="a worker of the night")
    user.lock("x")
    user.lock("y")
    ben.lock("z")
    user.lock("z")
    [_, info] = user.listed("sessions", "default")
    assert (info.description, info.held, info.waiting, info.timeout_ms) == ("a worker of the night", 2, 1, 60_000)


# --- the end of a session --------------------------------------------------------------------------------------------


def test_a_session_timeout_frees_all_leases_and_waits_in_one_step(
    service: Service, anna: User, ben: User, carl: User
) -> None:
    dead = service.user(timeout=10.0)
    dead.lock("a")
    dead.lock("b")
    carl.lock("c")
    dead.lock("c")
    behind = [ben.lock(name) for name in "abc"]
    service.wait(9.9)
    assert [turn.waiting for turn in behind] == [True] * 3
    service.wait(0.2)
    assert [turn.held for turn in behind] == [True, True, False]
    assert behind[2].ahead == 0
    with pytest.raises(Refused, match="session_expired"):
        dead.ping()


def test_pings_keep_a_session_alive(service: Service) -> None:
    user = service.user(timeout=10.0)
    lock = user.lock("x")
    for _ in range(5):
        service.wait(9)
        user.ping()
    assert lock.held


def test_one_command_keeps_many_sessions_alive(service: Service) -> None:
    users = [service.user(timeout=10.0) for _ in range(3)]
    users[2].stop()
    service.wait(8)
    pings = [number for user in users for number in (user.session, user.number(), 0, derive_proof(user.key))]
    retained = service._leases.execute(0, KeepAlive(tuple(pings)))
    assert isinstance(retained, KeepAliveResult)
    assert [bool(at) for at in retained.expires_at_ms] == [True, True, False]
    service.wait(8)
    assert users[0].ping().expires_at_ms > service.state.clock_ms
    with pytest.raises(Refused, match="session_expired"):
        users[2].ping()


def test_a_new_leader_extends_sessions_by_the_namespaces_grace(service: Service, anna: User) -> None:
    """With a grace, each session gets its whole timeout plus the grace from the new leader."""
    anna.execute(CreateNamespace("jobs", NamespaceConfig(session_grace_ms=10_000)))
    user = service.user(namespace="jobs", timeout=60.0)
    lock = user.lock("x")
    service.wait(50)
    service._leases.lead()
    service.wait(60)
    assert lock.held
    service._leases.lead()
    service.wait(69)
    assert user.holder("x")
    if service.way == "plain":
        service.wait(2)
        assert not user.owners("x")


def test_without_a_grace_a_new_leader_does_not_change_session_timeouts(service: Service) -> None:
    """The lease clock is paused while nobody leads, so elections need no grace."""
    user = service.user(timeout=60.0)
    user.lock("x")
    service.wait(30)
    service._leases.lead()
    service.wait(29)
    assert user.owners("x")
    service.wait(1)
    assert not user.owners("x")


def test_closing_a_session_releases_everything_at_once(anna: User, ben: User) -> None:
    anna.lock("x")
    anna.lock("y", ttl=30)
    ben.lock("z")
    anna.lock("z")
    behind = [ben.lock("x"), ben.lock("y")]
    assert anna.stop() == 2
    assert all(turn.held for turn in behind)
    assert [waiter.holder for waiter in ben.waiters("z")] == []


@pytest.mark.parametrize(
    "operation",
    [
        Release(1),
        Renew(1, 0),
        Cancel(1),
        Amend(1),
        Adopt(1),
        Break(1, "no reason"),
        CreateSemaphore("default", ("s",), 1, b""),
        UpdateSemaphore("default", ("x",), b""),
        DeleteSemaphore("default", ("x",), force=True),
        Pin("default", ("x",), "entity"),
        Unpin("default", ("x",), "entity"),
        CreateNamespace("jobs", NamespaceConfig()),
        Ping(()),
        CloseSession(),
    ],
    ids=lambda operation: type(operation).__name__,
)
def test_every_operation_of_a_dead_session_fails(service: Service, anna: User, ben: User, operation: Operation) -> None:
    anna.stop()
    held = ben.lock("x")
    with pytest.raises(Refused, match="session_expired"):
        anna.execute(operation)
    assert held.held
    assert service.count_rows == 1


def test_a_session_timeout_above_the_maximum_is_refused(anna: User) -> None:
    with pytest.raises(BadRequest, match=r"session timeout must be between 0\.5 s and 1800 s"):
        anna.attach(1, timeout=1801.0)


@pytest.mark.parametrize(
    ("operation", "text"),
    [
        (OpenSession(bytes(16), 499, ""), "between 0.5 s"),
        (OpenSession(bytes(15), 10_000, ""), "16 bytes, got 15"),
        (OpenSession(bytes(16), 10_000, "d" * (limits.DESCRIPTION_BYTES_MAX + 1)), "1024 bytes"),
        (OpenSession(bytes(16), 10_000, "", "n" * (limits.NAMESPACE_BYTES_MAX + 1)), "255 bytes"),
    ],
)
def test_an_invalid_session_is_refused_with_the_limit(service: Service, operation: Operation, text: str) -> None:
    with pytest.raises(BadRequest, match=text):
        service.execute(0, operation)
    assert service.state.sessions == 0
