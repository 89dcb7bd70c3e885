"""`lock_transaction` among pools, schemas, several engines and migrations, compared with the database's own locks."""

import io
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata, produce_migrations, render_python_code
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import event, orm, text

import lessor
from lessor.adapters.sqlalchemy import fence_table, lock_transaction, prune
from lessor.adapters.sqlalchemy import tables as sqlalchemy_tables
from lessor.client.aio import default_client as aio_default_client
from lessor.client.sync import default_client
from lessor.fencing import GuardBusy

from ..support import databases, postgres
from ..support.tiers import mostly_deep
from .stacks import Account, Base, SqlAlchemy, make_engine

pytestmark = pytest.mark.usefixtures("observer")

ODD_SCHEMA = "Shop's 5% :a {b}"
LOCKS = {
    "with_for_update": lambda session: session.get(Account, 1, with_for_update=True, populate_existing=True),
    "advisory": lambda session: (session.execute(text("SELECT pg_advisory_xact_lock(1)")), session.expire_all()),
    "lessor": lambda session: lock_transaction(session, "x", ttl=600, timeout=60),
}


@pytest.fixture
def stack():
    with ExitStack() as stack:
        stack.callback(sqlalchemy_tables.declared_schemas.intersection_update, {None})
        yield stack


@pytest.fixture
def database(request):
    return databases.create("postgresql", request)


def behind_pooler(database, stack):
    if postgres.POOLER is None:
        pytest.skip("PgBouncer is not installed")
    return database._replace(socket=stack.enter_context(postgres.pooler(database.socket, "transaction")))


def add_schema(database, stack, name):
    database.run(f'CREATE SCHEMA "{name}"')
    stack.callback(database.run, f'DROP SCHEMA "{name}" CASCADE')


def make_sessions(setup, database, stack):
    if setup == "pooler":
        database = behind_pooler(database, stack)
    isolation = setup if setup.isupper() else None
    engine = sa.create_engine(
        make_engine(database, "psycopg2").url,
        isolation_level=isolation,
        pool_size=2 if setup == "small pool" else 4,
        max_overflow=0,
    )
    stack.callback(engine.dispose)
    if "schema" in setup:
        add_schema(database, stack, "shop")
    if setup == "translated schema":
        database.run("CREATE VIEW shop.account AS SELECT * FROM public.account")
        engine = engine.execution_options(schema_translate_map={None: "shop"})
    fence_table(sa.MetaData(schema="shop" if setup == "schema" else None)).create(engine)
    other = make_engine(database, "psycopg2")

    class Routed(orm.Session):
        def get_bind(self, mapper=None, clause=None):
            return other if mapper else engine

    if setup == "get_bind":
        return Routed
    return orm.sessionmaker(engine, binds={Account: other} if setup == "binds" else None)


def deposit_concurrently(database, sessions, lock):
    """Return "right", "loses updates", or the complaint. Half of the requests read before they lock."""

    def deposit(number):
        for _ in range(100):
            try:
                with sessions() as session, session.begin():
                    _loaded = session.get(Account, 1) if number % 2 else None
                    lock(session)
                    session.get(Account, 1).balance += 1
            except GuardBusy:
                continue
            except sa.exc.OperationalError as error:
                if error.orig.pgcode != "40001":
                    raise
            else:
                return

    database.run("UPDATE account SET balance = 0")
    with ThreadPoolExecutor(4) as pool:
        calls = [pool.submit(deposit, number) for number in range(12)]
    complaints = sorted({type(call.exception()).__name__ for call in calls if call.exception()})
    return ", ".join(complaints) or ("right" if database.balance() == len(calls) else "loses updates")


@pytest.mark.slow
@pytest.mark.parametrize(
    "setup", mostly_deep(["small pool", "pooler", "schema", "translated schema", "REPEATABLE READ", "SERIALIZABLE"])
)
def test_it_is_right_where_the_databases_own_locks_are(database, stack, setup):
    sessions = make_sessions(setup, database, stack)
    outcomes = {name: deposit_concurrently(database, sessions, lock) for name, lock in LOCKS.items()}
    assert outcomes == dict.fromkeys(LOCKS, "right")


@pytest.mark.slow
@pytest.mark.parametrize("setup", mostly_deep(["binds", "get_bind"]))
def test_it_is_right_where_the_model_has_another_engine(database, stack, setup):
    sessions = make_sessions(setup, database, stack)

    def as_advised(session):
        lock_transaction(session, "x", ttl=600, bind=session.get_bind(Account))

    locks = (LOCKS["with_for_update"], LOCKS["lessor"], as_advised)
    assert [deposit_concurrently(database, sessions, lock) for lock in locks] == ["right"] * 3


def before_acquiring(monkeypatch, callback):
    for module in (default_client, aio_default_client):
        monkeypatch.setattr(module, "acquire", lambda *args, acquire=module.acquire: (callback(), acquire(*args))[1])


@pytest.mark.parametrize("driver", ["pysqlite", "aiosqlite"])
def test_a_waiter_has_its_connection_but_not_sqlites_write_lock(request, stack, monkeypatch, driver):
    database = databases.create("sqlite", request)
    engine, steps = make_engine(database, driver), []
    stack.callback((transaction := SqlAlchemy(engine, use_orm=True)).close)
    transaction.migrate()
    event.listen(engine.pool, "checkout", lambda *_: steps.append("connection"))
    before_acquiring(monkeypatch, lambda: (steps.append("lease"), database.run("UPDATE account SET balance = 5")))
    transaction.lock("x", ttl=600)
    assert (steps, transaction.read()) == (["connection", "lease"], 5)


def test_a_waiter_does_not_run_a_handler_that_takes_sqlites_write_lock(request, monkeypatch):
    database = databases.create("sqlite", request)
    Base.metadata.create_all(engine := make_engine(database, "pysqlite"))
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN IMMEDIATE"))
    before_acquiring(monkeypatch, lambda: database.run("PRAGMA busy_timeout = 0", "UPDATE account SET balance = 5"))
    with orm.Session(engine.execution_options(logging_token="a copy")) as session:
        lock_transaction(session, "x", ttl=600)
        assert session.get(Account, 1).balance == 5


@pytest.mark.slow
@pytest.mark.parametrize("pooled", [False, True])
@pytest.mark.parametrize("driver", mostly_deep(["psycopg", "psycopg2", "psycopg_async", "asyncpg"], keep=2))
def test_only_a_pooler_makes_a_waiter_begin_and_it_takes_no_snapshot(database, stack, monkeypatch, driver, pooled):
    Base.metadata.create_all(make_engine(database, "psycopg"))
    engine = make_engine(behind_pooler(database, stack) if pooled else database, driver, "REPEATABLE READ")
    stack.callback((transaction := SqlAlchemy(engine, use_orm=False)).close)
    begun, count = [], "SELECT count(*) FROM pg_stat_activity WHERE state = 'idle in transaction'"
    before_acquiring(monkeypatch, lambda: begun.extend(database.run("UPDATE account SET balance = balance + 1", count)))
    for balance in (1, 2):
        transaction.lock("x", ttl=600)
        assert transaction.read() == balance
        transaction.commit()
    assert begun == [(1,), (int(pooled),)]  # the first transaction cannot know yet


@pytest.mark.slow
@pytest.mark.parametrize("also_unqualified", [False, True])
@pytest.mark.parametrize("declared", [None, "alias", ODD_SCHEMA])
def test_every_fence_table_that_applies_is_fenced_and_pruned(database, stack, declared, also_unqualified):
    add_schema(database, stack, ODD_SCHEMA)
    plain = make_engine(database, "psycopg2")
    engine = plain if declared == ODD_SCHEMA else plain.execution_options(schema_translate_map={declared: ODD_SCHEMA})
    fence_table(sa.MetaData(schema="of_another_database"))
    table = fence_table(sa.MetaData(schema=declared))
    assert fence_table(table.metadata) is table
    with pytest.raises(lessor.BadRequest, match="does not exist"), engine.begin() as connection:
        lock_transaction(connection, "y")
    table.create(engine)
    if also_unqualified:  # which is all that the first release uses
        Base.metadata.create_all(plain)
    with engine.begin() as connection:
        token = lock_transaction(connection, "x", ttl=600).token
        assert connection.scalar(sa.select(sa.func.max(table.c.token))) == token
    with engine.connect() as connection:
        assert prune(connection, keep=0) == 1 + also_unqualified


@pytest.mark.parametrize(
    ("kind", "driver"),
    [
        ("sqlite", "pysqlite"),
        pytest.param("postgresql", "psycopg", marks=pytest.mark.slow),
        pytest.param("mariadb", "pymysql", marks=pytest.mark.deep),
    ],
)
def test_a_generated_migration_makes_the_same_table_as_create_all(request, kind, driver):
    database = databases.create(kind, request)
    database.run("DROP TABLE account")
    engine, table, script = make_engine(database, driver), fence_table(sa.MetaData()), io.StringIO()

    def describe():
        return repr(sa.inspect(engine).get_indexes(table.name)), database.run("SELECT * FROM lessor_fencing")

    with engine.begin() as connection:
        online = MigrationContext.configure(connection)
        offline = MigrationContext.configure(dialect=engine.dialect, opts={"as_sql": True, "output_buffer": script})
        code = render_python_code(produce_migrations(online, table.metadata).upgrade_ops, migration_context=online)
        for context in (online, offline):
            exec(f"if True:\n{code}", {"op": Operations(context), "sa": sa})
        assert compare_metadata(online, table.metadata) == []
    migrated = describe()
    table.drop(engine)
    table.create(engine)
    assert migrated == describe()
    assert "VALUES ('', 0)" in script.getvalue()
