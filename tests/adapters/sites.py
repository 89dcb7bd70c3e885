"""A migrated database, with the framework, driver and isolation level that a test uses it with."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from lessor.fencing import GuardBusy, SqlGuard

from ..support import databases
from ..support.tiers import database_tier
from .stacks import open_stack

NAME = ("account", 1)
STACKS = [
    ("sqlite", None, "django session+pysqlite connection+pysqlite session+aiosqlite"),
    ("postgresql", None, "django session+psycopg session+psycopg2 session+asyncpg connection+psycopg_async"),
    ("postgresql", "REPEATABLE READ", "connection+psycopg2"),
    ("postgresql", "SERIALIZABLE", "django session+psycopg session+asyncpg"),
    ("mariadb", None, "django session+pymysql connection+aiomysql"),
    ("mariadb", "REPEATABLE READ", "django"),
    ("mariadb", "SERIALIZABLE", "django session+pymysql"),
    ("mysql", None, "django session+pymysql"),
]


class Site:
    def __init__(self, database, stack, isolation):
        self.database, self.stack, self.isolation = database, stack, isolation
        self.guard = getattr(SqlGuard, database.kind.replace("mysql", "mariadb"))()

    def open(self):
        return closing(open_stack(self.stack, self.database, self.isolation))

    def deposit(self, name=NAME):
        """Add 1 in another thread, retrying as the documentation says."""

        def run():
            with self.open() as transaction:
                while True:
                    try:
                        transaction.lock(name)
                    except GuardBusy:
                        transaction.rollback()
                    else:
                        transaction.write(transaction.read() + 1)
                        return transaction.commit()

        pool = ThreadPoolExecutor(1)
        future = pool.submit(run)
        pool.shutdown(wait=False)
        return future

    def prune(self):
        with closing(self.database.connect()) as connection:
            return self.guard.prune(connection, keep=0)


def site_cases(table):
    return [
        pytest.param((kind, isolation, stack), id=f"{kind}-{isolation}-{stack}", marks=database_tier(kind, stack))
        for kind, isolation, stacks in table
        for stack in stacks.split()
    ]


def make_site(request):
    kind, isolation, stack = request.param
    site = Site(databases.create(kind, request), stack, isolation)
    with site.open() as transaction:
        transaction.migrate()
    return site
