"""Processes increment one row while holders are paused beyond their TTL and lessor's leader is killed (P3, P5)."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from lessor.testing import Cluster

from ..support import databases
from ..support.processes import process_state
from ..support.project import ROOT
from ..support.tiers import mostly_deep
from ..support.waiting import until
from .stacks import open_stack

pytestmark = pytest.mark.slow

WORKERS = 3
SAME, RELATED = ("account",) * WORKERS, ("account", "account/1", "account/1/balance")
LOCK_WAITS = {
    "postgresql": "SELECT 1 FROM pg_locks WHERE NOT granted",
    "mariadb": "SHOW GLOBAL STATUS WHERE variable_name = 'Innodb_row_lock_current_waits' AND value > 0",
    "sqlite": "SELECT 1",  # it does not show its waiters
}


def count_lost_increments(request, folder, mode, kind, stack, isolation, names=SAME):
    database, log = databases.create(kind, request), folder / "log"
    with closing(open_stack(stack, database)) as transaction:
        transaction.migrate()

    def steps(name, start=0):
        lines = log.read_text().splitlines()[start:]
        return [int(line.split()[1]) for line in lines if line.startswith(f"{name} ")]

    def pause_a_holder(step):
        start = len(log.read_text().splitlines())
        (folder / step).touch()
        [pid] = until(lambda: steps("paused", start), f"a holder pauses at the {step}")
        until(lambda: process_state(pid) == "T", "it has stopped")
        start = log.read_text().splitlines().index(f"paused {pid}", start)
        if step == "read":
            cluster.kill_leader()
        until(lambda: steps("fence", start), "a successor has the lock")
        until(
            lambda: (
                steps("read", start) or (step != "fence" and database.run(LOCK_WAITS[kind.replace("mysql", "mariadb")]))
            ),
            "the successor reads or is blocked",
        )
        os.kill(pid, signal.SIGCONT)
        until(lambda: pid in steps("acknowledged", start), "the paused process carries on")

    with Cluster(3) as cluster, log.open("a") as output, ExitStack() as stack_of_workers:
        command = [sys.executable, "-m", "tests.adapters.incrementer", folder, mode, stack, isolation, *database]
        environment = os.environ | {"LESSOR_ENDPOINTS": cluster.endpoints}
        workers = [subprocess.Popen([*command, name], cwd=ROOT, env=environment, stdout=output) for name in names]
        for worker in workers:
            stack_of_workers.enter_context(worker)
            stack_of_workers.callback(worker.kill)
        until(lambda: len(set(steps("acknowledged"))) == WORKERS, "every process has incremented")
        for step in ("fence", "read", "commit"):
            pause_a_holder(step)
        (folder / "stop").touch()
        assert [worker.wait(60) for worker in workers] == [0] * WORKERS
    return len(steps("acknowledged")) - database.balance()


@pytest.mark.usefixtures("observer")
@pytest.mark.parametrize(
    ("kind", "stack", "isolation", "names"),
    [
        ("postgresql", "django", "", SAME),
        ("postgresql", "session+psycopg", "", SAME),
        ("postgresql", "session+asyncpg", "", SAME),
        pytest.param("postgresql", "session+psycopg2", "SERIALIZABLE", SAME, marks=pytest.mark.deep),
        pytest.param("mariadb", "session+pymysql", "", SAME, marks=pytest.mark.deep),
        pytest.param("sqlite", "django", "", SAME, marks=pytest.mark.deep),
        ("postgresql", "django", "", RELATED),
        pytest.param("mariadb", "django", "", RELATED, marks=pytest.mark.deep),
        pytest.param("mysql", "session+pymysql", "", RELATED, marks=pytest.mark.deep),
    ],
)
def test_no_acknowledged_increment_is_lost(request, tmp_path, kind, stack, isolation, names):
    assert count_lost_increments(request, tmp_path, "fenced", kind, stack, isolation, names) == 0


@pytest.mark.usefixtures("observer")
@pytest.mark.parametrize(
    "stack", mostly_deep(["django", "session+psycopg", "session+asyncpg"], keep=["session+psycopg"])
)
def test_increments_are_lost_without_the_fence(request, tmp_path, stack):
    assert count_lost_increments(request, tmp_path, "unfenced", "postgresql", stack, "") > 0
