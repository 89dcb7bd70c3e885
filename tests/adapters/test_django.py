"""The parts of `locked_transaction` that are specific to Django."""

import io
import unittest
from contextlib import closing, nullcontext
from types import SimpleNamespace

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.core.handlers.base import BaseHandler
from django.core.management import call_command
from django.db import connections, transaction
from django.test import TestCase, override_settings
from django.utils.decorators import method_decorator
from django.views import View

import lessor
from lessor.adapters.django import locked_transaction
from lessor.fencing import SqlGuard

from ..support import databases
from .stacks import add_django_database

ON_SERVERS = [pytest.param(kind, marks=pytest.mark.deep) for kind in ("postgresql", "mariadb")]
on_all = pytest.mark.parametrize("database", ["sqlite", *ON_SERVERS], indirect=True)

pytestmark = pytest.mark.usefixtures("observer")


def migrate(database, **settings):
    alias = add_django_database(database, **settings)
    call_command("migrate", database=alias, verbosity=0)
    return alias


@pytest.fixture
def database(request):
    return databases.create(getattr(request, "param", "sqlite"), request)


@pytest.fixture
def alias(database):
    return migrate(database)


def deposit(alias):
    with connections[alias].cursor() as cursor:
        cursor.execute("UPDATE account SET balance = balance + 1")


@on_all
def test_on_its_own_it_commits_and_releases_before_the_on_commit_callbacks(database, alias, observer):
    seen = []

    @locked_transaction(lambda account: ("account", account), using=alias)
    def view(request, account):
        deposit(alias)
        transaction.on_commit(lambda: seen.append((observer.leases(), database.balance())), alias)
        return observer.leases()[0].path

    assert (view(None, account=42), seen) == (("account", "42"), [([], 1)])


def test_an_error_or_a_lost_lease_rolls_the_block_back(database, alias, observer):
    block = locked_transaction("x", using=alias)
    with pytest.raises(ZeroDivisionError), block, block:
        raise ZeroDivisionError(deposit(alias))
    assert observer.leases() == []
    with pytest.raises(lessor.LeaseLost), block as lease:  # noqa: PT012
        deposit(alias)
        observer.break_lease(lease.token, "for a test")
        assert lease.lost.wait(60)
    assert database.balance() == 0


@on_all
@pytest.mark.parametrize("fails", [False, True])
def test_under_atomic_requests_the_lock_lasts_until_the_request_ends(database, observer, fails):
    alias = migrate(database, ATOMIC_REQUESTS=True)

    def view():
        with locked_transaction("x", using=alias):
            deposit(alias)
        assert (len(observer.leases()), database.balance()) == (1, 0)
        return 1 / (not fails)

    with pytest.raises(ZeroDivisionError) if fails else nullcontext():
        BaseHandler().make_view_atomic(view)()
    assert (observer.leases(), database.balance()) == ([], 0 if fails else 1)


def test_one_lease_covers_several_databases_until_the_last_commit(request, alias, observer):
    other = migrate(databases.create("sqlite", request))
    with transaction.atomic(alias):
        with locked_transaction("x", using=other) as first, locked_transaction("x", using=alias) as second:
            assert first is second
        assert first.held
        with pytest.raises(lessor.LockMisused, match="already committed"), locked_transaction("x", using=other):
            pass
    assert observer.leases() == []


def test_with_autocommit_off_the_lock_lasts_until_the_explicit_commit(database, alias, observer):
    transaction.set_autocommit(False, alias)
    with locked_transaction("x", using=alias) as lease:
        deposit(alias)
    assert lease.held
    transaction.commit(alias)
    assert (observer.leases(), database.balance()) == ([], 1)


def test_closing_the_connection_releases_the_lock(alias, observer):
    with transaction.atomic(alias):
        with locked_transaction("x", using=alias):
            pass
        connections[alias].close()
        assert observer.leases() == []


def test_in_a_test_case_the_lock_ends_where_it_would_in_production(alias, observer):
    class Case(TestCase):
        databases = frozenset([alias])

        def runTest(self):  # noqa: N802
            with transaction.atomic(alias):
                with locked_transaction("x", using=alias) as lease:
                    pass
                assert lease.held
            assert observer.leases() == []

    result = unittest.TestSuite([Case()]).run(unittest.TestResult())
    assert (result.testsRun, result.errors, result.failures) == (1, [], [])


@on_all
def test_the_migration_adopts_an_existing_table_and_matches_the_model(database):
    guard = getattr(SqlGuard, database.kind)()
    with closing(database.connect()) as connection:
        guard.create_table(connection)
        with guard.transaction(connection, "job", 7):
            pass
    alias = migrate(database)
    call_command("makemigrations", "lessor", check=True, dry_run=True, verbosity=0)
    call_command("check", database=[alias], fail_level="WARNING", stdout=io.StringIO())
    from lessor.adapters.django.models import Fence

    assert [str(row) for row in Fence.objects.using(alias).filter(token__gt=0)] == ["job: 7"]


@on_all
def test_prune_fences_keeps_the_newest_rows(database, alias):
    for number in range(3):
        with locked_transaction(("row", number), using=alias):
            pass
    call_command("prune_fences", keep=1, database=alias, stdout=(output := io.StringIO()))
    assert output.getvalue() == "Deleted 2 fence rows.\n"
    assert connections[alias].get_autocommit()


def test_settings_configure_the_default_client(alias, default_node):
    with (
        override_settings(LESSOR={"ENDPOINTS": default_node.endpoints, "NAMESPACE": "shop"}),
        lessor.lock("x") as lease,
    ):
        assert lease.namespace == "shop"
    for invalid in ("tcp://127.0.0.1:1", {"endpoints": "tcp://127.0.0.1:1"}, {"SESSION_TIMEOUT": "soon"}):
        with pytest.raises(ImproperlyConfigured), override_settings(LESSOR=invalid):
            pass


def test_a_name_function_works_on_class_based_views(alias, observer):
    locked = locked_transaction(lambda pk: ("account", pk), using=alias)

    class Deposit(View):
        def post(self, request, pk):
            return observer.leases()[0].path

    views = [method_decorator(locked, name)(type("Locked", (Deposit,), {})).as_view() for name in ("dispatch", "post")]
    request = SimpleNamespace(method="POST")
    assert [view(request, pk=7) for view in [*views, locked(Deposit.as_view())]] == [("account", "7")] * 3


def test_a_plain_lock_and_a_transaction_do_not_wait_for_each_other_forever(alias):
    with lessor.lock("x"), pytest.raises(lessor.LockMisused), locked_transaction("x", using=alias):
        pass
    with locked_transaction("x", using=alias), pytest.raises(lessor.LockMisused), lessor.lock("x"):
        pass


def test_a_guard_can_create_its_table_on_djangos_connection(database):
    SqlGuard.sqlite().create_table(connections[add_django_database(database)])
    assert database.run("SELECT * FROM lessor_fencing") == []


def test_misuse_is_refused():
    async def view():
        pass

    with pytest.raises(lessor.BadRequest, match="sync_to_async"):
        locked_transaction("x")(view)
    with pytest.raises(lessor.BadRequest, match="only be used as a decorator"), locked_transaction(lambda: "x"):
        pass
    with pytest.raises(lessor.BadRequest, match="timeout"):
        locked_transaction("x", timeout=-1)
