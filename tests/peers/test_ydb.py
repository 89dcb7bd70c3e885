"""YDB coordination semaphore semantics, also with a restart or an election after each command."""

from typing import Any

import pytest

from lessor.client.resources import read, units, write
from lessor.core.errors import BadRequest
from lessor.core.wire.commands import CreateSemaphore, DeleteSemaphore, UpdateSemaphore
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import ClaimPhase, Done

from .service import ClaimHandle, Refused, Service, User

S = "default", ("sem",)


def create(user: User, limit: int, data: bytes = b"") -> None:
    user.execute(CreateSemaphore(*S, limit, data))


def acquire(user: User, count: int, **how: Any) -> ClaimHandle:
    return user.lock(units("sem", count), **how)


def try_acquire(user: User, count: int) -> ClaimHandle | None:
    return user.try_lock(units("sem", count))


def exclusive(name: str = "sem") -> Resource:
    return write(name)


def shared(name: str = "sem") -> Resource:
    return read(name)


# --- create, update, delete ------------------------------------------------------------------------------------------


def test_create_semaphore_with_a_limit_and_data(anna: User) -> None:
    create(anna, 5, b"what it is for")
    about = anna.describe("sem").path_info[0]
    assert (about.limit, about.data, about.units, about.ephemeral) == (5, b"what it is for", 0, False)
    [info] = anna.listed("semaphores", "default")
    assert (info.path, info.limit, info.units, info.waiting) == (("sem",), 5, 0, 0)


def test_creating_an_existing_semaphore_is_refused_and_changes_nothing(anna: User, ben: User) -> None:
    create(anna, 5, b"first")
    with pytest.raises(Refused, match="semaphore_exists"):
        create(ben, 7, b"second")
    about = anna.describe("sem").path_info[0]
    assert (about.limit, about.data) == (5, b"first")


def test_creating_a_semaphore_over_an_ephemeral_one_is_refused(anna: User) -> None:
    anna.lock(units("sem", 1, limit=3))
    with pytest.raises(Refused, match="semaphore_in_use"):
        create(anna, 3)


def test_semaphore_data_can_be_replaced_by_anyone(anna: User, ben: User) -> None:
    create(anna, 1, b"old")
    assert ben.execute(UpdateSemaphore(*S, b"new")) == Done(changed=True)
    assert ben.execute(UpdateSemaphore(*S, b"new")) == Done(changed=False)
    about = anna.describe("sem").path_info[0]
    assert (about.data, about.limit) == (b"new", 1)
    with pytest.raises(Refused, match="no_such_semaphore"):
        ben.execute(UpdateSemaphore("default", ("other",), b"new"))


def test_delete_semaphore_fails_while_it_has_owners_or_waiters(anna: User, ben: User) -> None:
    create(anna, 1)
    owner = acquire(anna, 1)
    waiter = acquire(ben, 1)
    with pytest.raises(Refused, match="semaphore_in_use"):
        anna.execute(DeleteSemaphore(*S, force=False))
    assert (owner.held, waiter.waiting) == (True, True)
    waiter.cancel()
    owner.release()
    anna.execute(DeleteSemaphore(*S, force=False))
    with pytest.raises(Refused, match="no_such_semaphore"):
        anna.execute(DeleteSemaphore(*S, force=False))


def test_force_deleting_a_semaphore_notifies_owners_and_waiters(service: Service, anna: User, ben: User) -> None:
    """YDB drops the owners without notice."""
    create(anna, 1)
    owner, waiter = acquire(anna, 1), acquire(ben, 1)
    service.user().execute(DeleteSemaphore(*S, force=True))
    assert owner.gone
    assert waiter.gone
    contention, *ends = anna.notices
    assert contention.contended
    notices = [ends, ben.notices]
    assert [[format_reason(status) for status in batch] for batch in notices] == [["the semaphore was deleted"]] * 2
    with pytest.raises(Refused, match="no_such_semaphore"):
        try_acquire(ben, 1)


# --- acquire ---------------------------------------------------------------------------------------------------------


def test_acquire_semaphore_never_exceeds_the_limit(service: Service) -> None:
    users = [service.user() for _ in range(6)]
    create(users[0], 10)
    turns = [acquire(user, 4) for user in users]
    assert [turn.held for turn in turns] == [True, True, False, False, False, False]
    assert users[0].describe("sem").path_info[0].units == 8
    turns[0].release()
    assert [turn.held for turn in turns[1:]] == [True, True, False, False, False]
    assert turns[2].token > turns[1].token


@pytest.mark.parametrize(("count", "error"), [(0, BadRequest), (11, Refused)])
def test_acquiring_zero_units_or_more_than_the_limit_is_refused(
    service: Service, anna: User, count: int, error: type[Exception]
) -> None:
    """A claim that can never succeed must not wait."""
    create(anna, 10)
    with pytest.raises(error, match=r"between 1 and|count_too_large.*11.*10"):
        acquire(anna, count)
    assert service.state.waiting == 0


def test_acquiring_from_a_missing_semaphore_is_refused(anna: User) -> None:
    with pytest.raises(Refused, match="no_such_semaphore"):
        acquire(anna, 1)


def test_an_ephemeral_acquisition_must_match_the_existing_limit(anna: User, ben: User) -> None:
    create(anna, 10)
    with pytest.raises(Refused, match="limit_differs"):
        anna.lock(units("sem", 1, limit=10))
    anna.lock(units("eph", 1, limit=3))
    with pytest.raises(Refused, match=r"limit_differs.*3"):
        ben.lock(units("eph", 1, limit=4))


def test_a_timeout_of_zero_succeeds_only_if_nobody_waits(anna: User, ben: User, carl: User) -> None:
    create(anna, 10)
    acquire(anna, 5)
    waiter = acquire(ben, 8)
    assert try_acquire(carl, 5) is None, "it would fit, but somebody waits"
    assert len(anna.waiters("sem")) == 1, "a try is never queued"
    waiter.cancel()
    assert try_acquire(carl, 5) is not None


def test_a_wait_ends_exactly_at_its_timeout(service: Service, anna: User, ben: User) -> None:
    create(anna, 1)
    acquire(anna, 1)
    turn = acquire(ben, 1, wait=30)
    service.wait(29)
    assert turn.waiting
    service.wait(1)
    assert turn.gone
    assert [notice.phase for notice in ben.notices] == [ClaimPhase.GONE]


def test_a_wait_timeout_continues_after_a_restart(service: Service, anna: User, ben: User) -> None:
    """In YDB, each restart resets the wait timeout."""
    create(anna, 1)
    acquire(anna, 1)
    turn = acquire(ben, 1, wait=30)
    service.wait(20)
    service._leases.lead()
    service.wait(9)
    assert turn.waiting
    service.wait(1)
    assert turn.gone


def test_a_wait_without_timeout_lasts_as_long_as_its_session(service: Service, anna: User) -> None:
    create(anna, 1)
    acquire(anna, 1)
    user = service.user(timeout=30)
    turn = acquire(user, 1)
    for _ in range(4):
        service.wait(29)
        user.ping()
        anna.ping()
    assert turn.waiting
    service.wait(31)
    assert not anna.waiters("sem")


def test_a_shared_acquisition_waits_behind_a_waiting_exclusive_one(anna: User, ben: User, carl: User) -> None:
    """The head of the queue blocks the waiters behind it, even those that would fit."""
    reader = anna.lock(shared())
    writer = ben.lock(exclusive())
    behind = carl.lock(shared())
    assert (reader.held, writer.waiting, behind.waiting) == (True, True, True)
    reader.release()
    assert (writer.held, behind.waiting) == (True, True)
    writer.release()
    assert behind.held


def test_grants_continue_from_the_head_while_each_fits(service: Service) -> None:
    users = [service.user() for _ in range(6)]
    create(users[0], 10)
    whole_capacity = acquire(users[0], 10)
    turns = [acquire(user, count) for user, count in zip(users[1:], (3, 4, 3, 1, 1), strict=True)]
    whole_capacity.release()
    assert [turn.held for turn in turns] == [True, True, True, False, False]
    turns[1].release()
    assert [turn.held for turn in turns] == [True, False, True, True, True]


def test_a_claim_keeps_its_number_when_it_is_granted(anna: User, ben: User) -> None:
    create(anna, 1)
    first, second = acquire(anna, 1), acquire(ben, 1)
    assert [info.claim for info in anna.waiters("sem")] == [second.number]
    first.release()
    assert [info.claim for info in anna.owners("sem")] == [second.number]
    assert acquire(anna, 1).number > second.number


def test_acquisitions_return_growing_tokens(anna: User, ben: User) -> None:
    """YDB shows its order_id only in the semaphore's description."""
    create(anna, 2)
    one, two = acquire(anna, 1), acquire(ben, 1)
    assert 0 < one.token < two.token


def test_one_session_can_hold_many_semaphores(anna: User) -> None:
    turns = [anna.lock(units(f"sem-{number}", 1, limit=1)) for number in range(10)]
    assert all(turn.held for turn in turns)
    assert anna.stop() == 10


# --- acquiring again (here: amending the claim) ----------------------------------------------------------------------


def test_amending_with_the_same_count_replaces_the_data(anna: User) -> None:
    create(anna, 10)
    turn = acquire(anna, 5, data=b"old")
    token = turn.token
    turn.amend(count=5, data=b"new")
    [owner] = anna.owners("sem")
    assert (owner.data, owner.token, owner.resources[0].count) == (b"new", token, 5)


def test_reducing_the_count_frees_units_for_the_queue(anna: User, ben: User) -> None:
    create(anna, 10)
    turn = acquire(anna, 8)
    behind = acquire(ben, 5)
    turn.amend(count=6)
    assert behind.waiting
    turn.amend(count=5)
    assert (turn.held, behind.held) == (True, True)
    assert anna.describe("sem").path_info[0].units == 10


def test_increasing_the_count_is_refused_and_changes_nothing(anna: User) -> None:
    create(anna, 10)
    turn = acquire(anna, 5)
    with pytest.raises(Refused, match=r"cannot_grow.*5.*6"):
        turn.amend(count=6)
    assert anna.owners("sem")[0].resources[0].count == 5


def test_changing_an_exclusive_acquisition_to_shared_admits_readers(anna: User, ben: User) -> None:
    turn = anna.lock(exclusive())
    reader = ben.lock(shared())
    turn.amend(to_read=True)
    assert (turn.held, reader.held) == (True, True)


def test_a_waiter_that_reduces_its_count_keeps_its_position_and_may_be_granted(
    anna: User, ben: User, carl: User
) -> None:
    create(anna, 10)
    acquire(anna, 8)
    waiter, behind = acquire(ben, 5), acquire(carl, 1)
    waiter.amend(count=2)
    assert (waiter.held, behind.waiting) == (True, True)


def test_a_waiter_cannot_increase_its_count(anna: User, ben: User) -> None:
    create(anna, 10)
    acquire(anna, 8)
    waiter = acquire(ben, 5)
    with pytest.raises(Refused, match="cannot_grow"):
        waiter.amend(count=6)
    assert (waiter.waiting, waiter.ahead) == (True, 0)


def test_a_waiters_new_timeout_counts_from_the_change(service: Service, anna: User, ben: User) -> None:
    create(anna, 1)
    acquire(anna, 1)
    turn = acquire(ben, 1, wait=30)
    service.wait(20)
    turn.amend(wait=30)
    service.wait(29)
    assert turn.waiting
    service.wait(1)
    assert turn.gone


def test_a_waiter_with_a_new_timeout_of_zero_is_granted_or_gives_up(anna: User, ben: User, carl: User) -> None:
    create(anna, 10)
    acquire(anna, 8)
    unsatisfiable, satisfiable = acquire(ben, 5), acquire(carl, 5)
    assert unsatisfiable.amend(wait=0).phase == ClaimPhase.GONE
    assert satisfiable.amend(count=2, wait=0).phase == ClaimPhase.HELD
    assert not anna.waiters("sem")


def test_two_acquisitions_of_one_session_exclude_each_other(anna: User) -> None:
    """YDB allows one per session and name, so two threads of a session would both "hold" it."""
    assert anna.lock(exclusive()).held
    assert anna.try_lock(exclusive()) is None


# --- release ---------------------------------------------------------------------------------------------------------


def test_releasing_an_unheld_lease_returns_false(anna: User, ben: User) -> None:
    create(anna, 1)
    turn = acquire(anna, 1)
    assert turn.release()
    assert not turn.release()
    assert not ben.release(10**6)


def test_cancelling_a_waiter_removes_it_from_the_queue(anna: User, ben: User, carl: User) -> None:
    create(anna, 10)
    acquire(anna, 8)
    waiter, behind = acquire(ben, 5), acquire(carl, 2)
    assert waiter.cancel() == ClaimPhase.WAITING
    assert behind.held
    assert waiter.cancel() == ClaimPhase.GONE


def test_reacquiring_after_a_release_queues_at_the_end(anna: User, ben: User) -> None:
    create(anna, 1)
    turn, waiter = acquire(anna, 1), acquire(ben, 1)
    turn.release()
    again = acquire(anna, 1)
    assert (waiter.held, again.waiting) == (True, True)


def test_an_old_release_cannot_free_a_newer_acquisition_of_the_same_session(anna: User) -> None:
    """YDB's release names the semaphore, so it hits whatever the session holds of it by then."""
    create(anna, 1)
    old = acquire(anna, 1)
    old.release()
    new = acquire(anna, 1)
    assert not old.release()
    assert new.held


# --- ephemeral, shared, exclusive ------------------------------------------------------------------------------------


def test_an_ephemeral_semaphore_exists_from_its_first_to_its_last_claim(
    service: Service, anna: User, ben: User
) -> None:
    one, two = anna.lock(units("eph", 2, limit=3)), ben.lock(units("eph", 2, limit=3))
    about = anna.describe("eph").path_info[0]
    assert (about.limit, about.ephemeral, about.units) == (3, True, 2)
    one.release()
    assert two.held
    with pytest.raises(Refused, match="no_such_semaphore"):
        anna.execute(UpdateSemaphore("default", ("eph",), b"data"))
    two.release()
    assert service.count_rows == 0
    assert anna.lock(units("eph", 7, limit=7)).held


def test_exclusive_and_shared_work_as_a_read_write_lock(anna: User, ben: User, carl: User) -> None:
    readers = [anna.lock(shared()), ben.lock(shared())]
    assert all(turn.held for turn in readers)
    assert carl.try_lock(exclusive()) is None
    writer = carl.lock(exclusive())
    for turn in readers:
        turn.release()
    assert writer.held
    assert anna.try_lock(shared()) is None


def test_exclusive_takes_all_units_of_a_semaphore_and_shared_takes_one(anna: User, ben: User) -> None:
    create(anna, 3)
    whole = anna.lock(exclusive())
    assert try_acquire(ben, 1) is None
    whole.release()
    acquire(anna, 2)
    assert ben.lock(shared()).held
    assert ben.try_lock(shared()) is None
    assert ben.describe("sem").path_info[0].units == 3


# --- describe and watch ----------------------------------------------------------------------------------------------


def test_describe_lists_owners_and_waiters_with_data_count_and_order(anna: User, ben: User, carl: User) -> None:
    create(anna, 10, b"about it")
    acquire(anna, 6, data=b"a")
    acquire(ben, 7, data=b"b")
    acquire(carl, 1, data=b"c", wait=30)
    page = anna.describe("sem")
    summary = [
        (info.holder, info.session, info.data, info.resources[0].count, bool(info.token)) for info in page.claims
    ]
    assert summary == [
        ("anna", anna.session, b"a", 6, True),
        ("ben", ben.session, b"b", 7, False),
        ("carl", carl.session, b"c", 1, False),
    ]
    assert [info.claim for info in page.claims] == sorted(info.claim for info in page.claims)
    assert (page.waiting, page.path_info[0].units, page.path_info[0].limit, page.path_info[0].data) == (
        2,
        6,
        10,
        b"about it",
    )


def test_describing_a_missing_semaphore_shows_no_limit(anna: User) -> None:
    page = anna.describe("sem")
    assert (page.claims, page.path_info[0].limit) == ((), 0)


def reported(seen: set[str], *labels: str) -> bool:
    """Return whether a watcher saw exactly these changes, or that some may be lost."""
    return seen in (set(labels), {"lost"})


def test_a_watch_reports_changes_of_data_and_owners_and_the_deletion(anna: User, ben: User) -> None:
    create(anna, 2)
    watch = ben.watch("sem")
    anna.execute(UpdateSemaphore(*S, b"new"))
    assert reported(watch.poll(), "data")
    turn = acquire(anna, 1)
    assert reported(watch.poll(), "owners")
    turn.amend(data=b"of the owner")
    assert reported(watch.poll(), "owners")
    turn.release()
    assert reported(watch.poll(), "owners")
    anna.execute(DeleteSemaphore(*S, force=True))
    assert reported(watch.poll(), "deleted")


def test_a_watch_does_not_report_unchanged_data_or_other_names(anna: User, ben: User) -> None:
    create(anna, 1, b"same")
    acquire(anna, 1)
    watch = ben.watch("sem")
    anna.execute(UpdateSemaphore(*S, b"same"))
    acquire(ben, 1)
    ben.lock("another")
    assert reported(watch.poll())


def test_a_watch_reports_every_change(service: Service, anna: User, ben: User) -> None:
    """YDB's watches fire once; here a watcher continues from a revision."""
    create(anna, 1)
    watch = ben.watch("sem")
    for number in range(3):
        acquire(anna, 1).release()
        anna.execute(UpdateSemaphore(*S, b"%d" % number))
        assert reported(watch.poll(), "owners", "data")
    assert service.way == "restarted" or watch.poll() == set()


def test_a_watch_of_a_prefix_reports_changes_below_it(anna: User, ben: User) -> None:
    watch, other = ben.watch("jobs", below=True), ben.watch("jobs")
    anna.lock(("jobs", "night"))
    assert reported(watch.poll(), "owners")
    assert reported(other.poll())


# --- bounds ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("operation", "text"),
    [
        (CreateSemaphore(*S, 0, b""), "limit must be between 1"),
        (CreateSemaphore(*S, 2**62 + 1, b""), "limit must be between 1 and 4611686018427387904"),
        (CreateSemaphore("default", ("s" * 1025,), 1, b""), "a name must have at most 1024 bytes"),
        (CreateSemaphore("default", ("",), 1, b""), "a name must not be empty"),
        (CreateSemaphore(*S, 1, bytes(65537)), "data must have at most 65536 bytes, got 65537"),
        (UpdateSemaphore(*S, bytes(65537)), "data must have at most 65536 bytes, got 65537"),
    ],
)
def test_an_invalid_semaphore_is_refused_with_the_limit(
    service: Service, anna: User, operation: Any, text: str
) -> None:
    with pytest.raises(BadRequest, match=text):
        anna.execute(operation)
    assert service.count_rows == 0


def test_a_wait_is_limited_to_a_day_or_unbounded(anna: User) -> None:
    with pytest.raises(BadRequest, match=r"wait .* 86400 s"):
        anna.lock("x", wait=86_401)


# --- YDB's examples --------------------------------------------------------------------------------------------------


def test_lock_example_passes_the_lock_on_when_the_holder_dies(service: Service, anna: User) -> None:
    holder = service.user(timeout=5)
    holder.lock(exclusive(), data=b"host-1")
    waiter = anna.lock(exclusive())
    service.wait(4)
    assert waiter.waiting
    assert anna.notices == []
    service.wait(1.1)
    assert waiter.held
    assert [(notice.claim, notice.phase) for notice in anna.notices] == [(waiter.number, ClaimPhase.HELD)], "by a push"


def test_workers_example_shares_jobs_by_capacity(service: Service) -> None:
    """Each worker claims every job, keeps the first four, and leaves the rest to the others."""
    workers = [service.user() for _ in range(3)]
    jobs = [f"job-{number}" for number in range(10)]
    kept: list[list[str]] = []
    for worker in workers:
        turns = {job: worker.lock(exclusive(job)) for job in jobs}
        mine = [job for job, turn in turns.items() if turn.held][:4]
        for job, turn in turns.items():
            if job not in mine:
                turn.cancel()
        kept.append(mine)
    assert [len(mine) for mine in kept] == [4, 4, 2]
    assert sorted(job for mine in kept for job in mine) == sorted(jobs)
    assert service.state.waiting == 0


def test_election_example_campaigns_proclaims_observes_and_resigns(
    service: Service, anna: User, ben: User, carl: User
) -> None:
    """As in YDB's JavaScript client: the owner's data name the leader, and a watch reports the next one."""
    leader, successor = anna.lock(exclusive(), data=b"anna:1"), ben.lock(exclusive(), data=b"ben:1")
    observer = carl.watch("sem")
    leader.amend(data=b"anna:2")
    assert reported(observer.poll(), "owners")
    assert [info.data for info in carl.owners("sem")] == [b"anna:2"]
    leader.release()
    assert reported(observer.poll(), "owners")
    assert successor.held
    assert [info.data for info in carl.owners("sem")] == [b"ben:1"]
