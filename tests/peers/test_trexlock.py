"""TrexLock semantics, also with a restart or an election after each command."""

from lessor.core.wire.commands import ANY_VERSION, CreateNamespace, NamespaceConfig, PutRegister, Release, Renew
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.results import ClaimStatus, Denied, NotHeld, Released, Renewed, VersionMismatch

from .service import Service, User


def test_a_free_lock_is_acquired_with_a_token_and_an_expiry(anna: User) -> None:
    lock = anna.lock("job", ttl=30)
    assert lock.token > 0
    [entry] = anna.owners("job")
    assert (entry.holder, entry.token, entry.ttl_ms) == ("anna", lock.token, 30_000)
    assert entry.expires_at_ms - entry.since_ms == 30_000


def test_try_lock_returns_nothing_while_another_user_holds_the_lock(service: Service, anna: User, ben: User) -> None:
    held = anna.lock("job", ttl=30, detached=True)
    service.wait(29)
    assert ben.try_lock("job", ttl=30) is None
    assert [claim.token for claim in ben.describe("job").claims] == [held.token], "a try is not queued"
    assert held.held


def test_one_of_ten_simultaneous_tries_gets_the_lock(service: Service) -> None:
    users = [service.user() for _ in range(10)]
    responses = service.in_one_batch(*[(user, user.claim("job", ttl=30)) for user in users])
    assert [type(response) for response in responses] == [ClaimStatus] + [Denied] * 9
    assert users[0].holder("job") == users[0].name


def test_release_reports_whether_the_lock_was_held(anna: User, ben: User) -> None:
    lock = anna.lock("job", ttl=30)
    assert lock.release()
    assert not anna.owners("job")
    assert not lock.release(), "it was released already"
    assert ben.try_lock("job", ttl=30) is not None


def test_releasing_with_a_wrong_token_changes_nothing(service: Service, anna: User, ben: User) -> None:
    """An unknown, a past and a future token."""
    first = anna.lock("job", ttl=30)
    first.release()
    second = anna.lock("job", ttl=30)
    for token in (0, first.token, second.token + 1, 2**62):
        assert not ben.release(token)
    assert second.held


def test_any_process_with_the_token_can_release(anna: User, ben: User) -> None:
    lock = anna.lock("job", ttl=30, detached=True)
    anna.stop()
    assert ben.holder("job") == "anna"
    assert ben.release(lock.token)
    assert not ben.owners("job")


def test_an_expired_lock_is_acquired_again_with_a_higher_token(service: Service, anna: User, ben: User) -> None:
    old = anna.lock("job", ttl=30, detached=True)
    service.wait(29.5)
    assert ben.try_lock("job", ttl=30) is None
    service.wait(0.5)
    new = ben.lock("job", ttl=30)
    assert new.token > old.token


def test_a_stale_holder_cannot_release_the_next_holders_lock(service: Service, anna: User, ben: User) -> None:
    old = anna.lock("job", ttl=30)
    service.wait(31)
    new = ben.lock("job", ttl=30)
    assert not anna.release(old.token)
    assert not anna.renew(old.token)
    assert new.held


def test_an_expired_lock_stays_readable_until_it_is_acquired_again(service: Service, anna: User, ben: User) -> None:
    lock = anna.lock("job", ttl=30, detached=True)
    service.wait(30)
    page = ben.describe("job")
    assert not page.claims
    [entry] = page.path_info[0].tombstones
    assert (entry.holder, entry.token, format_reason(entry)) == ("anna", lock.token, "expired")
    assert 30_000 <= entry.ended_at_ms - entry.since_ms < 30_100
    ben.lock("job", ttl=30)
    assert not ben.describe("job").path_info[0].tombstones


def test_the_record_of_an_expired_lock_is_deleted_after_a_minute(service: Service, anna: User) -> None:
    anna.lock("job", ttl=1, detached=True)
    service.wait(1)
    assert service.count_rows == 1
    service.wait(61)
    assert service.count_rows == 0


def test_tokens_grow_across_locks_releases_and_expiries(service: Service, anna: User) -> None:
    tokens = [anna.lock("a", ttl=1, detached=True).token, anna.lock("b", ttl=30).token]
    anna.release(tokens[1])
    service.wait(2)
    tokens += [anna.lock("b", ttl=30).token, anna.lock("a", ttl=30).token]
    assert tokens == sorted(set(tokens))


def test_a_repeated_request_gets_the_same_token(anna: User, ben: User) -> None:
    """TrexLock re-sends a command with the same id without checking for an earlier execution; here it runs once."""
    number = anna.number()
    first = anna.execute(anna.claim("job", ttl=30), number)
    assert isinstance(first, ClaimStatus)
    assert anna.execute(anna.claim("job", ttl=30), number) == first
    late = anna.number()
    assert anna.execute(Release(first.token), late) == Released()
    new = ben.lock("job", ttl=30)
    assert anna.execute(Release(first.token), late) == Released(), "the first response"
    assert new.held


def test_a_lock_can_be_renewed(service: Service, anna: User) -> None:
    """TrexLock intends this (its rule of equal stamps), but each acquisition there gets a new stamp."""
    lock = anna.lock("job", ttl=30)
    service.wait(20)
    assert lock.renew()
    service.wait(20)
    assert lock.held
    assert lock.token == lock.status().token
    service.wait(11)
    assert lock.gone


def test_expiry_is_decided_by_the_log_not_by_a_nodes_clock(service: Service, anna: User) -> None:
    """A try at the moment of an expiry has the same result on every node: `Service.check` replays the log.

    TrexLock reads the wall clock while applying, so two replicas may decide differently.
    """
    anna.lock("job", ttl=30, detached=True)
    other = service.user("other")
    service.wait(29)
    left = anna.owners("job")[0].expires_at_ms - service.state.clock_ms
    assert 0 < left <= 1000
    service.wait(left / 1000)
    assert other.try_lock("job", ttl=30) is not None


def test_two_locks_expiring_in_the_same_millisecond_do_not_affect_later_holders(
    service: Service, anna: User, ben: User
) -> None:
    """TrexLock stores expiries by millisecond only and deletes by name, so a later holder's lock may vanish."""
    service.in_one_batch((anna, anna.claim("a", ttl=30)), (anna, anna.claim("b", ttl=30)))
    released = anna.owners("a")[0].token
    anna.release(released)
    later = ben.lock("a", ttl=120)
    service.wait(31)
    assert not ben.owners("b")
    assert later.held


def test_a_lock_delay_blocks_the_name_after_an_expiry(service: Service, anna: User) -> None:
    """TrexLock accepts a safety gap but ignores it; here it is the namespace's lock-delay."""
    anna.execute(CreateNamespace("gap", NamespaceConfig(lock_delay_ms=10_000)))
    holder, other = service.user("holder", namespace="gap"), service.user("other", namespace="gap")
    holder.lock("job", ttl=30, detached=True)
    service.wait(31)
    assert not other.owners("job")
    assert other.try_lock("job", ttl=30) is None
    waiter = other.lock("job", ttl=30)
    service.wait(10)
    assert waiter.held
    assert waiter.release()
    assert other.try_lock("job", ttl=30) is not None, "a clean release closes nothing"


def test_the_token_of_a_lost_lock_cannot_write_to_its_register(service: Service, anna: User, ben: User) -> None:
    """The lock itself does not protect the resource; the fenced register refuses old tokens."""
    old = anna.lock("job", ttl=30)
    first = anna.execute(PutRegister("default", ("job",), old.token, ANY_VERSION, b"anna was here")).version
    service.wait(31)
    new = ben.lock("job", ttl=30)
    assert anna.execute(PutRegister("default", ("job",), old.token, ANY_VERSION, b"anna again")) == NotHeld()
    for version in (0, first + 1):
        assert ben.execute(PutRegister("default", ("job",), new.token, version, b"on a guess")) == VersionMismatch(
            first
        )
    written = ben.execute(PutRegister("default", ("job",), new.token, first, b"ben now"))
    assert (written.version > first, written.token) == (True, new.token)


def test_another_process_can_renew_with_the_token(service: Service, anna: User, ben: User) -> None:
    lock = anna.lock("job", ttl=30, detached=True)
    anna.stop()
    service.wait(20)
    assert isinstance(ben.execute(Renew(lock.token, 0)), Renewed)
    service.wait(20)
    assert ben.holder("job") == "anna"
