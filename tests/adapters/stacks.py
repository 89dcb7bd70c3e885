"""One interface to Django and to each way of using SQLAlchemy, so that the same tests cover all of them.

An object stands for one transaction at a time, and belongs to the thread that created it.
"""

import asyncio
import sys
from contextlib import closing
from importlib import metadata

import sqlalchemy
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from lessor.adapters.sqlalchemy import fence_table, lock_transaction

from ..support import mariadb, postgres

ASYNC_DRIVERS = {"asyncpg", "psycopg_async", "aiosqlite", "aiomysql", "asyncmy"}


class Base(orm.DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "account"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    balance: orm.Mapped[int]


fence_table(Base.metadata)


def is_installed(distribution):
    """Unlike an import, this does not mistake PyMySQL for mysqlclient, whose module name it can take."""
    return any(metadata.distributions(name=distribution))


def open_stack(name, database, isolation=None):
    """`name` is "django", or "session" or "connection" followed by a plus sign and SQLAlchemy's name for the driver."""
    kind, _, driver = name.partition("+")
    if kind == "django":
        return Django(database, isolation)
    return SqlAlchemy(make_engine(database, driver, isolation), use_orm=kind == "session")


def make_engine(database, driver, isolation=None):
    host = f"unix_sock={database.socket}/.s.PGSQL.5432" if driver == "pg8000" else f"host={database.socket}"
    url = {
        "sqlite": f"sqlite+{driver}:///{database.name}?timeout=60",
        "postgresql": f"postgresql+{driver}://{postgres.USER}@/{database.name}?{host}",
        "mariadb": f"mariadb+{driver}://{mariadb.USER}@/{database.name}?unix_socket={database.socket}",
        "mysql": f"mysql+{driver}://{mariadb.USER}@/{database.name}?unix_socket={database.socket}",
    }[database.kind]
    url += "&ssl_disabled=true" * (driver == "pymysql")
    create = create_async_engine if driver in ASYNC_DRIVERS else sqlalchemy.create_engine
    return create(url, isolation_level=isolation, poolclass=sqlalchemy.NullPool)


class SqlAlchemy:
    def __init__(self, engine, *, use_orm):
        self._use_orm = use_orm
        self._runner = asyncio.Runner() if engine.dialect.is_async else None
        self._sync_engine = getattr(engine, "sync_engine", engine)
        if use_orm:
            self.target = (AsyncSession if self._runner else orm.Session)(engine)
        else:
            self.target = self._wait(engine.connect().start() if self._runner else engine.connect())

    def _wait(self, result):
        return self._runner.run(result) if self._runner else result

    def _run(self, function):
        return self._wait(self.target.run_sync(function)) if self._runner else function(self.target)

    def migrate(self):
        self._run(lambda target: Base.metadata.create_all(target.connection() if self._use_orm else target))
        self.commit()

    def lock(self, name, body=lambda lease: None, **options):
        lease = self._wait(lock_transaction(self.target, name, **options))
        body(lease)
        return lease

    def execute(self, statement):
        self._run(lambda target: target.execute(sqlalchemy.text(statement)).close())

    def after_each_statement(self, callback):
        """Call back with a new cursor of the driver."""

        @sqlalchemy.event.listens_for(self._sync_engine, "after_cursor_execute")
        def call(connection, *_):
            with closing(connection.connection.cursor()) as cursor:
                callback(cursor)

    def read(self):
        if self._use_orm:
            self._account = self._run(lambda session: session.get(Account, 1))  # keeps it in the identity map
            return self._account.balance
        return self._run(lambda connection: connection.scalar(sqlalchemy.select(Account.balance)))

    def write(self, balance):
        if self._use_orm:
            self._account.balance = balance  # pending until the commit
        else:
            self._run(lambda connection: connection.execute(sqlalchemy.update(Account).values(balance=balance)))

    def roll_back_savepoint(self, body):
        savepoint = self._run(lambda target: target.begin_nested())
        try:
            return body()
        finally:
            self._run(lambda _: savepoint.rollback())

    def before_commit(self, callback):
        """Call back after all of the adapter's checks."""
        sqlalchemy.event.listen(self._sync_engine, "commit", lambda _: callback())

    def commit(self):
        self._wait(self.target.commit())

    def rollback(self):
        self._wait(self.target.rollback())

    def close(self):
        self._wait(self.target.close())
        if self._runner:
            self._runner.close()


def add_django_database(database, isolation=None, **extra):
    """Set Django up if necessary, and return an alias for the database."""
    import django
    import pymysql
    from django.conf import settings
    from django.db import connections

    if not settings.configured:
        if not is_installed("mysqlclient"):
            pymysql.install_as_MySQLdb()
        default = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
        settings.configure(INSTALLED_APPS=["lessor.adapters.django"], DATABASES={"default": default})
        django.setup()
    if database.kind == "sqlite":
        entry = {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": {"timeout": 60}}
    elif database.kind == "postgresql":
        from django.db.backends.postgresql.psycopg_any import IsolationLevel

        options = {"isolation_level": IsolationLevel[isolation.replace(" ", "_")]} if isolation else {}
        entry = {"ENGINE": "django.db.backends.postgresql", "USER": postgres.USER, "OPTIONS": options}
    else:
        options = {"isolation_level": isolation} if isolation else {}
        options |= {} if is_installed("mysqlclient") else {"ssl_disabled": True}
        entry = {"ENGINE": "django.db.backends.mysql", "USER": mariadb.USER, "OPTIONS": options}
    entry |= {"NAME": database.name, "HOST": database.socket, **extra}
    connections.settings[database.name] = connections.configure_settings({"default": entry})["default"]
    return database.name


def remove_django_databases():
    if "django.db" in sys.modules:
        from django.conf import settings
        from django.db import connections

        for alias in set(connections) - {"default"} if settings.configured else ():
            connections[alias].close()
            del connections[alias], connections.settings[alias]


class Django:
    """Each call to `lock` is a block inside an outer `atomic`."""

    def __init__(self, database, isolation):
        self.alias = add_django_database(database, isolation)
        from django.db import connections, transaction

        self.connection, self._atomic = connections[self.alias], transaction.atomic(self.alias)

    def _begin(self):
        if not self.connection.in_atomic_block:
            self._atomic.__enter__()

    def migrate(self):
        from django.core.management import call_command

        call_command("migrate", database=self.alias, verbosity=0)

    def lock(self, name, body=lambda lease: None, **options):
        from lessor.adapters.django import locked_transaction

        self._begin()
        with locked_transaction(name, using=self.alias, **options) as lease:
            body(lease)
            return lease

    def execute(self, statement):
        self._begin()
        with self.connection.cursor() as cursor:
            cursor.execute(statement)

    def after_each_statement(self, callback):
        def call(execute, *arguments):
            result = execute(*arguments)
            with closing(self.connection.connection.cursor()) as cursor:
                callback(cursor)
            return result

        self.connection.execute_wrappers.append(call)

    def read(self):
        self._begin()
        with self.connection.cursor() as cursor:
            cursor.execute("SELECT balance FROM account")
            return cursor.fetchone()[0]

    def write(self, balance):
        with self.connection.cursor() as cursor:
            cursor.execute("UPDATE account SET balance = %s", [balance])

    def roll_back_savepoint(self, body):
        self._begin()
        with self._atomic:
            result = body()
            self.connection.set_rollback(True)
        return result

    def before_commit(self, callback):
        commit = self.connection._commit
        self.connection._commit = lambda: (callback(), commit())

    def commit(self):
        self._atomic.__exit__(None, None, None)

    def rollback(self):
        if self.connection.in_atomic_block:
            self._atomic.__exit__(Exception, None, None)

    def close(self):
        self.rollback()
        self.connection.close()
