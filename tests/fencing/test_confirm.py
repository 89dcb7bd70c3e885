"""A SQL guard with `confirm_with` commits only under a lease that the service confirms, on SQLite and PostgreSQL."""

import asyncio
import pickle
import sqlite3
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

import lessor
import lessor.aio
from lessor.actors.embedded import Embedded
from lessor.fencing import (
    FencingMiddleware,
    GuardBusy,
    NoTransaction,
    PoisonedFence,
    SqlGate,
    SqlGuard,
    StaleToken,
    TokenNotHeld,
    resource_of,
    token_headers,
)

from ..support.nodes import running_node
from ..support.tiers import mostly_slow
from ..support.waiting import until
from .sql_drivers import PATTERNS, StyledConnection

INVENTED = 10**15
POSTGRESQL = pytest.param("postgresql", marks=pytest.mark.deep)
on_sqlite = pytest.mark.parametrize("db", ["sqlite"], indirect=True)
on_postgresql = pytest.mark.parametrize("db", [POSTGRESQL], indirect=True)


@dataclass
class Database:
    """A database with the guard's table and a log of the tokens that have written to it."""

    dialect: str
    connect: Callable[..., Any]
    make_guard: Callable[..., SqlGuard]

    def write(self, guard: SqlGuard, token: int, name: Any = "job") -> None:
        with guard.transaction(self.connect(), name, token) as cursor:
            append(cursor, token)

    def log(self) -> list[int]:
        return [token for (token,) in self._query("SELECT token FROM log ORDER BY token")]

    def fences(self) -> dict[str, int]:
        return dict(self._query("SELECT name, token FROM lessor_fencing WHERE token > 0"))

    def is_locked(self) -> bool:
        """Return whether a successor would have to wait for the fence row of "job"."""
        with closing(self.connect()) as connection:
            is_sqlite = self.dialect == "sqlite"
            connection.execute("PRAGMA busy_timeout = 0" if is_sqlite else "SET lock_timeout = 50")
            try:
                self.make_guard().admit(connection, "job", INVENTED)
            except connection.OperationalError:
                return True
            return False

    def _query(self, statement: str) -> list[Any]:
        with closing(self.connect()) as connection:
            return list(connection.execute(statement))


@dataclass
class Spy:
    """Wraps a client, and calls `after` between each response from the service and the guard's next step."""

    client: lessor.Client
    after: Callable[[], object]
    namespace: str = "default"

    def validate(self, token: int) -> Any:
        lease = self.client.validate(token)
        self.after()
        return lease


def append(cursor: Any, token: int) -> None:
    cursor.execute(f"INSERT INTO log VALUES ({token})")


@pytest.fixture(params=["sqlite", POSTGRESQL])
def db(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Database]:
    with ExitStack() as stack:

        def open_sqlite(**options: Any) -> Any:
            connection = sqlite3.connect(tmp_path / "app.sqlite3", timeout=60, check_same_thread=False, **options)
            return stack.enter_context(closing(connection))

        connect = open_sqlite if request.param == "sqlite" else request.getfixturevalue("open_postgres")
        database = Database(request.param, connect, getattr(SqlGuard, request.param))
        connection = connect()
        connection.execute("CREATE TABLE log (token BIGINT)")
        database.make_guard().create_table(connection)
        yield database


@pytest.fixture(scope="module")
def service() -> Iterator[Embedded]:
    with running_node() as node:
        yield node


@pytest.fixture
def client(service: Embedded) -> Iterator[lessor.Client]:
    with lessor.connect(service.endpoints) as client:
        yield client


@pytest.fixture
def guard(db: Database, client: lessor.Client) -> SqlGuard:
    return db.make_guard(confirm_with=client)


# --- leases that have ended, or never existed ------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("end", ["expired", "released", "broken"])
def test_a_former_holder_cannot_write_even_without_a_successor(
    db: Database, guard: SqlGuard, client: lessor.Client, end: str
) -> None:
    lease = client.acquire("job", ttl=0.2 if end == "expired" else 60, auto_renew=False)
    db.write(db.make_guard(), lease.token)
    if end == "released":
        lease.release()
    elif end == "broken":
        client.break_lease(lease.token, "for a test")
    assert client.wait_free("job", timeout=60)
    with pytest.raises(TokenNotHeld, match="is not held"), guard.transaction(db.connect(), "job", lease.token):
        pytest.fail("the block ran")
    assert db.log() == [lease.token]


def test_a_lease_that_ends_inside_the_block_rolls_it_back(db: Database, guard: SqlGuard, client: lessor.Client) -> None:
    lease = client.acquire("job")
    with pytest.raises(TokenNotHeld), guard.transaction(db.connect(), "job", lease.token) as cursor:  # noqa: PT012
        append(cursor, lease.token)
        lease.release()
    assert (db.log(), db.fences(), db.is_locked()) == ([], {}, False)


def test_an_invented_token_does_not_lock_out_the_holder(db: Database, guard: SqlGuard, client: lessor.Client) -> None:
    lease = client.acquire("job")
    with pytest.raises(TokenNotHeld):
        db.write(guard, INVENTED)
    db.write(guard, lease.token)
    assert (db.log(), db.fences()) == ([lease.token], {"job": lease.token})


@on_postgresql
def test_autocommit_does_not_record_an_invented_token(db: Database, guard: SqlGuard) -> None:
    with pytest.raises(NoTransaction):
        guard.admit(db.connect(autocommit=True), "job", INVENTED)
    assert db.fences() == {}


# --- which leases cover a name ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("held", "name"),
    mostly_slow(
        [
            ("other", "job"),
            ("jo", "job"),
            (lessor.read("job"), "job"),
            (lessor.read(), "job"),
            (lessor.units("job", limit=2), "job"),
            ([lessor.read("job"), lessor.write("other")], "job"),
            (("job", "part"), "job"),
            ("users", "users/42"),  # does not conflict with a lock on the plain name "users/42"
            ("users/42", ("users", "42")),
            (("users", "4"), ("users", "42")),
            ("default/job", "default/job"),  # this is the resource_of() of "job"
        ]
    ),
    ids=repr,
)
def test_a_lease_that_does_not_cover_the_name_exclusively_is_rejected(
    db: Database, guard: SqlGuard, client: lessor.Client, held: Any, name: Any
) -> None:
    lease = client.acquire(held)
    with pytest.raises(TokenNotHeld, match="is not an exclusive lock on"):
        db.write(guard, lease.token, name)
    assert (db.log(), db.fences()) == ([], {})


@pytest.mark.slow
@pytest.mark.parametrize("name", ["job", "default/job", "other/job", ("job",)])
def test_a_lease_in_another_namespace_is_rejected(db: Database, guard: SqlGuard, service: Embedded, name: Any) -> None:
    with lessor.connect(service.endpoints, "other") as other, pytest.raises(TokenNotHeld, match="namespace 'other'"):
        db.write(guard, other.acquire("job").token, name)
    assert (db.log(), db.fences()) == ([], {})


def test_a_lease_that_was_downgraded_is_rejected(db: Database, guard: SqlGuard, client: lessor.Client) -> None:
    lease = client.acquire("job")
    db.write(guard, lease.token)
    lease.share()
    with pytest.raises(TokenNotHeld):
        db.write(guard, lease.token)
    assert db.log() == [lease.token]


@pytest.mark.parametrize(
    ("held", "name", "row"),
    mostly_slow(
        [
            ("job", "job", "job"),
            ("job", "default/job", "default/job"),
            ("default/job", "default/default/job", "default/default/job"),
            ("default/job", ("default/job",), "default/job"),
            (("users", "42"), "users/42", "users/42"),
            (("users", "42"), ("users", "42"), "users/42"),
            ("users", ("users", "42"), "users/42"),
            (lessor.write(), "job", "job"),
            ([lessor.read("other"), lessor.write("job")], "job", "job"),
        ]
    ),
    ids=repr,
)
def test_a_lease_that_covers_the_name_can_write_repeatedly(
    db: Database, guard: SqlGuard, client: lessor.Client, held: Any, name: Any, row: str
) -> None:
    token = client.acquire(held).token
    db.write(guard, token, name)
    db.write(guard, token, name)
    assert (db.log(), db.fences()) == ([token, token], {row: token})


@on_sqlite
def test_resource_of_works_in_a_namespace_that_needs_quoting(db: Database, service: Embedded) -> None:
    with lessor.connect(service.endpoints, "team/a b") as client, client.lock(("users", "42")) as lease:
        db.write(db.make_guard(confirm_with=client), lease.token, resource_of(lease))
    assert db.log() == [lease.token]


# --- between the check and the commit --------------------------------------------------------------------------------


def test_the_fence_row_is_locked_during_each_confirmation(db: Database, client: lessor.Client) -> None:
    locked: list[bool] = []
    guard = db.make_guard(confirm_with=Spy(client, lambda: locked.append(db.is_locked())))
    token = client.acquire("job").token
    db.write(guard, token)  # a new row
    with guard.transaction(db.connect(), "job", token) as cursor:
        cursor.connection.commit()  # this unlocks the row
    assert locked == [True] * 4


@pytest.mark.slow
@pytest.mark.parametrize("confirms", [False, True])
@pytest.mark.parametrize(
    ("db", "mode"),
    [("sqlite", {}), ("sqlite", {"isolation_level": None}), pytest.param("postgresql", {}, marks=pytest.mark.deep)],
    indirect=["db"],
)
def test_writes_after_a_commit_inside_the_block_are_checked(
    db: Database, client: lessor.Client, mode: dict[str, Any], *, confirms: bool
) -> None:
    guard, connection = db.make_guard(confirm_with=client if confirms else None), db.connect(**mode)
    isolation_level, first = connection.isolation_level, client.acquire("job")
    with pytest.raises(StaleToken), guard.transaction(connection, "job", first.token) as cursor:  # noqa: PT012
        append(cursor, first.token)
        connection.commit()
        first.release()
        second = client.acquire("job")
        db.write(guard, second.token)
        append(cursor, first.token)
    assert db.log() == [first.token, second.token]
    assert connection.isolation_level == isolation_level


def test_a_commit_after_the_lease_ended_comes_before_the_successor(
    db: Database, guard: SqlGuard, client: lessor.Client
) -> None:
    def read_as_successor(token: int) -> list[Any]:
        with guard.transaction(db.connect(), "job", token) as cursor:
            return list(cursor.execute("SELECT token FROM log"))

    first, connection = client.acquire("job"), db.connect()
    guard.admit(connection, "job", first.token)
    client.break_lease(first.token, "for a test")
    second = client.acquire("job", timeout=60)
    with ThreadPoolExecutor(1) as pool, closing(connection):
        successor = pool.submit(read_as_successor, second.token)
        assert db.is_locked()
        append(connection, first.token)
        connection.commit()
        assert successor.result(timeout=60) == [(first.token,)]


@on_postgresql
@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_a_successor_cannot_use_a_snapshot_from_before_that_commit(
    db: Database, guard: SqlGuard, client: lessor.Client, level: str
) -> None:
    """The successor takes its snapshot before it waits. Only a new version of the row makes PostgreSQL reject it."""
    from psycopg.errors import SerializationFailure

    first, connection, successor, observer = client.acquire("job"), db.connect(), db.connect(), db.connect()
    observer.autocommit = True
    db.write(guard, first.token)
    guard.admit(connection, "job", first.token)
    first.release()
    successor.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
    with ThreadPoolExecutor(1) as pool, closing(connection):
        waiting = pool.submit(guard.admit, successor, "job", client.acquire("job").token)
        until(lambda: observer.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchone(), "the successor waits")
        connection.commit()
        assert isinstance(waiting.exception(timeout=60), SerializationFailure)


# --- failures --------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_an_unreachable_service_rolls_back_and_unlocks_the_row(db: Database, node: Embedded) -> None:
    with lessor.connect(node.endpoints) as holder:
        token = holder.acquire("job", ttl=600, detached=True, auto_renew=False).token
    node.stop()
    connection = db.connect()
    append(connection, token)
    with lessor.connect(node.endpoints, request_timeout=0.2) as client, pytest.raises(GuardBusy) as raised:
        db.make_guard(confirm_with=client).admit(connection, "job", token)
    assert isinstance(raised.value.__cause__, lessor.Unavailable)
    assert not raised.value.indefinite
    assert not db.is_locked()
    connection.commit()
    assert (db.log(), db.fences()) == ([], {})


def interrupt() -> None:
    raise KeyboardInterrupt


@pytest.mark.parametrize("failure", ["invented token", "invalid token", "poisoned fence", "closed client", "interrupt"])
def test_a_caller_that_ignores_the_error_commits_nothing(db: Database, client: lessor.Client, failure: str) -> None:
    token = {"invented token": INVENTED, "invalid token": 0}.get(failure, client.acquire("job").token)
    if failure == "poisoned fence":
        SqlGate(db.make_guard(), db.connect).admit("job", INVENTED)
    elif failure == "closed client":
        client.close()
    guard = db.make_guard(confirm_with=Spy(client, interrupt) if failure == "interrupt" else client)
    fences, connection = db.fences(), db.connect()
    append(connection, token)
    with pytest.raises((lessor.LessorError, KeyboardInterrupt)):
        guard.admit(connection, "job", token)
    connection.commit()
    assert (db.log(), db.fences()) == ([], fences)


@on_postgresql
@pytest.mark.parametrize("autocommit", [False, True])
def test_postgresql_also_rejects_writes_after_an_ignored_error(
    db: Database, guard: SqlGuard, *, autocommit: bool
) -> None:
    from psycopg.errors import InFailedSqlTransaction

    connection = db.connect(autocommit=autocommit)
    with connection.transaction():
        append(connection, 1)
        with suppress(StaleToken):
            guard.admit(connection, "job", INVENTED)
        with pytest.raises(InFailedSqlTransaction):
            append(connection, 2)
    assert db.log() == []


SQLITE_MODES: list[dict[str, Any]] = [{}, {"isolation_level": None}, {"autocommit": True}, {"autocommit": False}]


@on_sqlite
@pytest.mark.parametrize("mode", SQLITE_MODES, ids=repr)
@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
def test_a_caller_can_still_end_its_own_sqlite_transaction(
    db: Database, guard: SqlGuard, mode: dict[str, Any], end: str
) -> None:
    connection = db.connect(**mode)
    if not connection.in_transaction:
        connection.execute("BEGIN IMMEDIATE")
    append(connection, 1)
    with pytest.raises(TokenNotHeld):
        guard.admit(connection, "job", INVENTED)
    connection.execute(end)
    assert db.log() == []


# --- repair ----------------------------------------------------------------------------------------------------------


def test_the_holder_can_repair_a_poisoned_fence(db: Database, guard: SqlGuard, client: lessor.Client) -> None:
    with client.lock("job") as former:
        pass
    lease = client.acquire("job")
    SqlGate(db.make_guard(), db.connect).admit("job", INVENTED)
    with pytest.raises(PoisonedFence, match=r"SqlGuard\.repair") as raised:
        db.write(guard, lease.token)
    assert (raised.value.token, raised.value.newest) == (lease.token, INVENTED)
    with pytest.raises(TokenNotHeld):
        guard.repair(db.connect(), "job", former.token)
    assert db.fences() == {"job": INVENTED}

    guard.repair(db.connect(), "job", lease.token)
    db.write(guard, lease.token)
    with pytest.raises(StaleToken):
        db.write(db.make_guard(), former.token)
    assert db.log() == [lease.token]


@on_sqlite
def test_repair_needs_the_service(db: Database) -> None:
    with pytest.raises(lessor.BadRequest, match="confirm_with"):
        db.make_guard().repair(db.connect(), "job", 7)


# --- other ways to use the guard -------------------------------------------------------------------------------------


def test_the_http_middleware_confirms_each_request_once(db: Database, client: lessor.Client) -> None:
    confirmations: list[None] = []
    statuses: list[str] = []

    def app(_: object, start_response: Callable[..., None]) -> list[bytes]:
        start_response("200 OK", [])
        return []

    def put(lease: lessor.Lease) -> None:
        [header] = token_headers(lease).values()
        environ = {"REQUEST_METHOD": "PUT", "PATH_INFO": "/", "HTTP_X_LESSOR_TOKEN": header}
        middleware(environ, lambda status, _: statuses.append(status[:3]))

    guard = db.make_guard(confirm_with=Spy(client, lambda: confirmations.append(None)))
    middleware = FencingMiddleware(app, SqlGate(guard, db.connect))
    with client.lock(("users", "42")) as lease:
        put(lease)
    put(lease)
    client.close()
    put(lease)
    assert (statuses, len(confirmations)) == (["200", "412", "503"], 2)
    assert db.fences() == {"default/users/42": lease.token}


@on_sqlite
@pytest.mark.parametrize("style", PATTERNS)
def test_each_paramstyle_works(db: Database, client: lessor.Client, style: Any) -> None:
    guard, connection = SqlGuard.sqlite(style, confirm_with=client), StyledConnection(style, db.connect())
    token = client.acquire("job").token
    with pytest.raises(TokenNotHeld):
        guard.admit(connection, "job", INVENTED)
    guard.admit(connection, "job", token)
    connection.commit()
    assert db.fences() == {"job": token}


@on_sqlite
@pytest.mark.parametrize(
    ("name", "error", "message"),
    [
        (("users", 42), lessor.BadRequest, "each segment of a path must be a string, got 42"),
        (["users", "42"], lessor.BadRequest, "a tuple of strings for a path, got list"),
        ("/users/42", TokenNotHeld, r"pass \('users', '42'\) if you mean that path"),
    ],
)
def test_a_miswritten_path_is_explained(
    db: Database, guard: SqlGuard, client: lessor.Client, name: Any, error: type[Exception], message: str
) -> None:
    with pytest.raises(error, match=message):
        db.write(guard, client.acquire(("users", "42")).token, name)


def test_a_guard_for_the_other_database_is_explained(db: Database, client: lessor.Client) -> None:
    make_guard = SqlGuard.postgresql if db.dialect == "sqlite" else SqlGuard.sqlite
    for guard in (make_guard(), make_guard(confirm_with=client)):
        with pytest.raises(lessor.BadRequest, match=rf"use SqlGuard\.{db.dialect}\(\)"):
            db.write(guard, 1)


def test_only_a_blocking_client_is_accepted(service: Embedded) -> None:
    async def check() -> None:
        async with lessor.aio.connect(service.endpoints) as client:
            for wrong in (client, service.endpoints, True, False):
                with pytest.raises(lessor.BadRequest, match=r"lessor\.connect"):
                    SqlGuard.sqlite(confirm_with=wrong)  # type: ignore[arg-type]

    asyncio.run(check())


@pytest.mark.parametrize("error", [TokenNotHeld("job", 7, 6, "is not held"), PoisonedFence("job", 7, 8)])
def test_the_errors_are_stale_tokens_and_can_be_pickled(error: StaleToken) -> None:
    copy = pickle.loads(pickle.dumps(error))
    assert isinstance(copy, StaleToken)
    assert (type(copy), str(copy), copy.newest) == (type(error), str(error), error.newest)
