"""What a locked transaction guarantees, for each framework, driver, database and isolation level."""

import threading
from contextlib import closing

import pytest

import lessor
from lessor.adapters.fences import Fences, make_guard
from lessor.adapters.transactions import TransactionLeases
from lessor.core.text import REVERTED_HELP
from lessor.fencing import StaleSnapshot, StaleToken, resource_of
from lessor.fencing.confirm import confirm
from lessor.fencing.paths import Fence

from ..support import databases
from ..support.missed_notices import miss_notices
from ..support.names import UNICODE_NAME
from ..support.tiers import mostly_deep, mostly_slow
from ..support.waiting import until
from .sites import NAME, STACKS, make_site, site_cases


@pytest.fixture(params=site_cases(STACKS))
def site(request, observer):
    return make_site(request)


@pytest.fixture
def transaction(site):
    with site.open() as transaction:
        yield transaction


@pytest.mark.parametrize(("end", "balance"), mostly_deep(mostly_slow([("commit", 5), ("rollback", 0), ("close", 0)])))
def test_the_lock_is_released_after_the_transaction_has_ended(site, observer, end, balance):
    with site.open() as transaction:
        lease = transaction.lock(NAME, ttl=600)
        held_at_commit = []
        transaction.before_commit(lambda: held_at_commit.append(bool(observer.validate(lease.token))))
        transaction.write(transaction.read() + 5)
        assert transaction.lock(NAME) is lease
        assert observer.validate(lease.token)
        if end != "close":
            getattr(transaction, end)()
            assert observer.leases() == []
    assert (observer.leases(), site.database.balance(), held_at_commit) == ([], balance, [True] * (end == "commit"))


@pytest.mark.slow
def test_a_superseded_commit_comes_before_the_successors_read(site, transaction, observer):
    lease, successors = transaction.lock(NAME, ttl=600), []

    def supersede():
        observer.break_lease(lease.token, "stands for a pause")
        successors.append(site.deposit())
        until(lambda: observer.leases() or successors[0].done(), "the successor has the lock")

    transaction.write(transaction.read() + 10)
    transaction.before_commit(supersede)
    transaction.commit()
    successors[0].result(60)
    assert site.database.balance() == 11


def test_a_loss_that_the_release_reveals_after_the_commit_is_only_logged(
    site, transaction, observer, monkeypatch, caplog
):
    miss_notices(monkeypatch)
    lease = transaction.lock(NAME, ttl=600)
    transaction.write(transaction.read() + 10)
    transaction.before_commit(lambda: observer.break_lease(lease.token, "stands for a pause"))
    transaction.commit()
    assert site.database.balance() == 10
    until(lambda: f"(token {lease.token}) was lost" in caplog.text, "the loss is logged")


def supersede_before_the_fence(site, observer, monkeypatch, name, *, pruned=False):
    lock, thread = Fences._lock, threading.current_thread()

    def lock_late(fences, resource, lease):
        if threading.current_thread() is thread:
            observer.break_lease(lease.token, "stands for a pause")
            site.deposit(name).result(60)
            assert not pruned or site.prune() == 1
        return lock(fences, resource, lease)

    monkeypatch.setattr(Fences, "_lock", lock_late)


@pytest.mark.slow
@pytest.mark.parametrize("pruned", mostly_deep(mostly_slow([False, True])))
def test_a_holder_that_is_superseded_before_its_fence_reads_nothing(site, transaction, observer, monkeypatch, pruned):
    supersede_before_the_fence(site, observer, monkeypatch, NAME, pruned=pruned)
    with pytest.raises(StaleToken) as raised:
        transaction.lock(NAME, ttl=600)
    assert not hasattr(raised.value, "__notes__"), "an ordinary loss must not suggest a restore or an adoption"


@pytest.mark.slow
@pytest.mark.parametrize("history", mostly_deep(mostly_slow(["new name", "known name", "pruned", "pruned again"])))
def test_an_older_snapshot_is_never_read(site, transaction, observer, history):
    if (site.database.kind, site.isolation) == ("mariadb", "SERIALIZABLE"):
        pytest.skip("there are no snapshots: the first read would block the other writer")
    if history in ("known name", "pruned again"):
        site.deposit().result(60)
    if history == "pruned again":
        site.deposit("other").result(60)
        site.prune()
        site.deposit().result(60)
    before = transaction.read()
    site.deposit().result(60)
    if history.startswith("pruned"):
        assert site.prune() == 1
    try:
        transaction.lock(NAME, ttl=600)
    except StaleSnapshot:
        assert site.isolation or site.database.kind != "postgresql", "READ COMMITTED needs no retry"
        transaction.rollback()
        transaction.lock(NAME, ttl=600, timeout=60)
    assert transaction.read() == before + 1


def test_nothing_read_in_a_savepoint_that_was_rolled_back_overwrites_a_successor(site, transaction, observer):
    if site.database.kind != "postgresql":
        pytest.skip("the other databases keep their locks")
    transaction.read()
    lease, balance = transaction.roll_back_savepoint(lambda: (transaction.lock(NAME, ttl=600), transaction.read()))
    observer.break_lease(lease.token, "stands for a pause")
    site.deposit().result(60)
    with pytest.raises(Exception, match=r"stale|no longer held|serialize"):  # noqa: PT012
        transaction.write(balance + 10)
        transaction.commit()
    assert site.database.balance() == 1


def test_transactions_on_different_names_do_not_wait_for_each_other(site, transaction):
    if site.database.kind == "sqlite":
        pytest.skip("it has only one writer")
    transaction.lock("other", ttl=600)
    site.deposit().result(60)


@pytest.mark.slow
def test_the_lock_outlasts_a_savepoint_that_is_rolled_back(site, transaction, observer):
    transaction.read()
    lease = transaction.roll_back_savepoint(lambda: transaction.lock(NAME, ttl=600))
    assert observer.validate(lease.token)
    assert transaction.lock(NAME) is lease
    transaction.write(transaction.read() + 1)
    transaction.commit()
    assert (observer.leases(), site.database.balance()) == ([], 1)


@pytest.mark.slow
def test_several_names_are_all_locked_and_fenced(site, transaction, observer):
    first = transaction.lock("a", ttl=600)
    rest = transaction.lock([lessor.write("c"), lessor.write("a"), lessor.write("b", 1)], ttl=600)
    assert transaction.lock(("a", "below")) is first
    with pytest.raises(lessor.LockMisused):
        transaction.lock("b")
    transaction.commit()
    rows = site.database.run("SELECT name, token FROM lessor_fencing WHERE token > 0")
    tokens = {(name if isinstance(name, str) else name.decode()).partition("/")[2]: token for name, token in rows}
    assert tokens == {"a": first.token, "a/below": first.token, "b/1": rest.token, "c": rest.token}
    assert observer.leases() == []


@pytest.mark.slow
def test_failures_name_their_remedy_and_hold_no_lock(site, transaction, observer):
    with observer.lock(NAME), pytest.raises(lessor.AcquireTimeout):
        transaction.lock(NAME, timeout=0)
    with pytest.raises(lessor.BadRequest, match="exclusive"):
        transaction.lock(lessor.read("x"))
    transaction.rollback()
    site.database.run(f"INSERT INTO lessor_fencing VALUES ('{observer.namespace}/account/1', 1000000)")
    with pytest.raises(StaleToken, match="adopt_fences") as raised:
        transaction.lock(NAME, ttl=600)
    assert REVERTED_HELP in raised.value.__notes__[0]
    transaction.rollback()
    site.database.run("DROP TABLE lessor_fencing")
    with pytest.raises(lessor.BadRequest, match=r"does not exist.*migrate"):
        transaction.lock(NAME, ttl=600)
    transaction.rollback()
    with observer.lock("other"), pytest.raises(lessor.AcquireTimeout):
        transaction.lock("other", timeout=0)  # lets an asyncio client send its release
    assert observer.wait_free(NAME, timeout=60)


# --- parents and children --------------------------------------------------------------------------------------------

RELATIVES = pytest.mark.parametrize(("name", "other"), [("account", NAME), (NAME, "account")], ids=["parent", "child"])


@pytest.mark.slow
@RELATIVES
def test_a_holder_that_a_relative_has_superseded_reads_nothing(site, transaction, observer, monkeypatch, name, other):
    supersede_before_the_fence(site, observer, monkeypatch, other)
    with pytest.raises(StaleToken):
        transaction.lock(name, ttl=600)


@pytest.mark.slow
@RELATIVES
@pytest.mark.parametrize("is_known", mostly_deep(mostly_slow([False, True])))
def test_an_older_snapshot_never_overwrites_a_relative(site, transaction, name, other, is_known):
    if (site.database.kind, site.isolation) == ("mariadb", "SERIALIZABLE"):
        pytest.skip("there are no snapshots: the first read would block the other writer")
    if is_known:
        site.deposit(other).result(60)
    before = transaction.read()
    site.deposit(other).result(60)
    try:
        transaction.lock(name, ttl=600)
    except StaleSnapshot:
        return
    if (balance := transaction.read()) != before + 1:  # the documented exception
        assert (site.database.kind, name) == ("postgresql", "account")
        assert site.isolation == "SERIALIZABLE" or (site.isolation and not is_known)
        with pytest.raises(Exception, match="serialize"):  # noqa: PT012
            transaction.write(balance + 1)
            transaction.commit()


@pytest.mark.parametrize(
    "segment",
    mostly_deep(mostly_slow([UNICODE_NAME, "\U0010ffff", "\U0010ffffx"])),
    ids=["mixed", "marker", "past marker"],
)
def test_a_parent_sees_a_child_of_any_name(site, transaction, observer, monkeypatch, segment):
    supersede_before_the_fence(site, observer, monkeypatch, ("account", segment))
    with pytest.raises(StaleToken):
        transaction.lock("account", ttl=600)


@pytest.mark.slow
def test_a_guard_and_an_adapter_share_the_row_of_any_name(site, observer):
    with closing(site.database.connect()) as connection:
        with observer.lock(UNICODE_NAME) as old:
            confirm(observer, resource_of(old), old.token, 0)
        site.deposit(UNICODE_NAME).result(60)
        with pytest.raises(StaleToken):
            site.guard.admit(connection, resource_of(old), old.token)


def test_siblings_neither_wait_for_nor_abort_each_other(site, transaction):
    if site.database.kind == "sqlite":
        pytest.skip("it has only one writer")
    if site.database.kind == "postgresql":
        site.database.run("ANALYZE lessor_fencing")  # so that any read scans the whole table
    else:
        site.deposit(("account", 0)).result(60)  # the first child creates the parent's row
    for _ in ("new names", "known names"):
        transaction.lock(("account", 2), ttl=600)
        for sibling in (1, 20, 3):
            site.deposit(("account", sibling)).result(60)
        transaction.commit()


@pytest.mark.slow
def test_a_name_with_a_slash_does_not_supersede_its_prefix(site, transaction, monkeypatch):
    def lock_late(*arguments):
        patch.undo()
        site.deposit("account/1").result(60)
        return Fences._lock(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(Fences, "_lock", lock_late)
        transaction.lock("account", ttl=600)
    transaction.write(transaction.read() + 1)
    transaction.commit()
    assert site.database.balance() == 2


@pytest.mark.slow
def test_pruning_leaves_nothing_of_unused_parents(site):
    site.deposit(("user", 1, "cart")).result(60)
    for _ in range(3):
        site.prune()
    assert site.database.run("SELECT count(*) FROM lessor_fencing") == [(1,)]


@pytest.mark.slow
def test_a_table_of_the_previous_release_fences_old_and_new_writers(site, transaction, observer):
    """That release had the table and the rows that `SqlGuard` still uses."""
    site.database.run("DROP TABLE lessor_fencing")
    with closing(site.database.connect()) as connection:
        site.guard.create_table(connection)
        with observer.lock(NAME) as old, site.guard.transaction(connection, resource_of(old), old.token):
            pass
        site.deposit().result(60)
        with pytest.raises(StaleToken):
            site.guard.admit(connection, resource_of(old), old.token)


def test_a_parent_does_not_block_the_next_sibling_and_a_child_does_not_block_pruning(site, transaction):
    if site.database.kind == "sqlite":
        pytest.skip("it has only one writer")
    for name in ("old", ("t", 1, "x"), ("t", 2)):
        site.deposit(name).result(60)
    for held, other in (("t", 1), ("t", 15)), (("t", 1), ("t", 2)), (("t", 2), ("t", 1)):
        transaction.lock(held, ttl=600)
        site.deposit(other).result(60)
        transaction.commit()
    if site.isolation != "SERIALIZABLE":  # where InnoDB locks whatever it reads
        transaction.lock(("t", 2), ttl=600)
        with closing(site.database.connect()) as connection:
            assert site.guard.prune(connection, keep=4) == 1


def test_a_child_can_be_locked_after_its_parents_savepoint_was_rolled_back(site, transaction):
    transaction.read()
    transaction.roll_back_savepoint(lambda: transaction.lock("account", ttl=600))
    transaction.lock(NAME)
    transaction.write(transaction.read() + 1)
    transaction.commit()
    assert site.database.balance() == 1


@pytest.mark.slow
def test_a_fence_is_locked_again_after_a_statement_has_committed(request):
    database, guard = databases.create("postgresql", request), make_guard("postgresql", "format")
    old, new = (Fence("shop", ("account",), token, lambda: True) for token in (1, 2))
    with closing(database.connect()) as holder, closing(database.connect()) as successor:
        guard.create_table(holder)
        found = guard.lock(holder, old, None)
        holder.commit()
        guard.lock(successor, new, None)
        holder.execute("SET lock_timeout = 1")
        with pytest.raises(Exception, match="lock timeout"):
            guard.lock(holder, old, found)


def test_the_end_of_another_transaction_does_not_release_a_lease_that_is_being_fenced(observer):
    leases, lease = TransactionLeases(), observer.acquire("x", ttl=600)
    with leases.sharing("new", lease.resources, lease):
        leases.end("garbage collected", lessor.Lease.release)
    assert lease.held
