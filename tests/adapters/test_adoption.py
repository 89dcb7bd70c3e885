"""Adopting a database that has another cluster's tokens."""

import io
from contextlib import closing

import pytest

import lessor
from lessor.adapters import foreign_tokens
from lessor.adapters.adoption import adopt_fences
from lessor.core import limits
from lessor.fencing import SqlGuard, StaleToken

from ..support import databases
from ..support.tiers import database_tier
from .stacks import open_stack

FOREIGN = 10**9
DRIVERS = {"sqlite": ["pysqlite", "aiosqlite"], "postgresql": ["psycopg", "asyncpg"], "mariadb": ["pymysql"]}


class Site:
    def __init__(self, database, stack, namespace):
        self.database, self.stack, self.namespace = database, stack, namespace
        self.guard = getattr(SqlGuard, database.kind)()

    def write(self, name, token):
        with closing(self.database.connect()) as connection:
            self.guard.admit(connection, f"{self.namespace}/{name}", token)
            connection.commit()

    def transact(self, name):
        try:
            token = self.stack.lock(name).token
            self.stack.commit()
            return token
        finally:
            self.stack.rollback()

    def adopt(self):
        if not hasattr(self.stack, "alias"):
            return self.stack._run(adopt_fences)
        from django.core.management import call_command

        call_command("adopt_fences", database=self.stack.alias, stdout=(output := io.StringIO()))
        return int(output.getvalue().split()[1])


@pytest.fixture(
    params=[
        pytest.param((kind, stack), id=f"{kind}-{stack}", marks=database_tier(kind, stack))
        for kind, drivers in DRIVERS.items()
        for stack in ("django", *(f"connection+{driver}" for driver in drivers))
    ]
)
def site(request, observer):
    kind, name = request.param
    database = databases.create(kind, request)
    with closing(open_stack(name, database)) as stack:
        stack.migrate()
        yield Site(database, stack, observer.namespace)


@pytest.mark.slow
def test_an_adopted_database_accepts_new_holders_but_not_former_ones(site, observer, monkeypatch):
    monkeypatch.setattr(limits, "FENCE_PRUNE_BATCH", 1)
    site.write("pruned", FOREIGN)
    with closing(site.database.connect()) as connection:
        site.guard.prune(connection, keep=0)
    site.write("kept", FOREIGN + 1)
    with pytest.raises(StaleToken, match="adopt_fences"):
        site.transact("kept")
    with observer.lock([lessor.write("kept"), lessor.write("pruned")]) as former:
        pass
    assert site.adopt() == 2
    for name in ("kept", "pruned"):
        with pytest.raises(StaleToken):
            site.write(name, former.token)
        site.transact(name)
    assert site.adopt() == 0


@pytest.mark.slow
def test_a_second_live_cluster_remains_an_error(site):
    site.write("x", FOREIGN)
    site.adopt()
    site.transact("x")
    site.write("x", FOREIGN + 1)
    for _ in range(2):
        with pytest.raises(StaleToken):
            site.transact("x")


def test_a_token_that_is_recorded_during_adoption_is_kept(site, monkeypatch):
    take_token, tokens = foreign_tokens._take_token, []

    def take_and_stall():
        token = take_token()
        while len(tokens) < 2:
            tokens.append(take_token())
            site.write("x", tokens[-1])
        return token

    monkeypatch.setattr(foreign_tokens, "_take_token", take_and_stall)
    assert site.adopt() == 0
    with pytest.raises(StaleToken):
        site.write("x", tokens[0])
