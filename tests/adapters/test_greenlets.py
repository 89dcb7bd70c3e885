"""Unless threads are patched, greenlets share a thread's connection, so a second one would look like a nested block."""

import subprocess
import sys
from pathlib import Path

import pytest

from ..support.tiers import mostly_deep


@pytest.mark.slow
@pytest.mark.parametrize("framework", mostly_deep(["django", "sqlalchemy"]))
def test_a_greenlet_cannot_join_the_transaction_of_another(node, framework):  # P3
    pytest.importorskip("gevent")
    command = [
        sys.executable,
        Path(__file__).parent / "programs/shared_by_greenlets.py",
        framework,
        node.endpoints,
    ]
    done = subprocess.run(command, capture_output=True, text=True, timeout=200, check=False)
    assert done.stdout.split() == ["refused"] * 3 + ["entered"] * 3, done.stderr


@pytest.mark.deep
def test_patched_threads_can_hand_a_session_over(node):
    pytest.importorskip("gevent")
    program = f"""
from gevent import monkey; monkey.patch_all()
from concurrent.futures import ThreadPoolExecutor
import lessor, sqlalchemy.orm
from lessor.adapters.sqlalchemy import fence_table, lock_transaction
lessor.configure({node.endpoints!r})
with sqlalchemy.orm.Session(sqlalchemy.create_engine("sqlite://")) as session, ThreadPoolExecutor(1) as pool:
    fence_table(sqlalchemy.MetaData()).create(session.connection())
    pool.submit(lock_transaction, session, "a").result()
    lock_transaction(session, "b")
    session.commit()
"""
    subprocess.run([sys.executable, "-c", program], timeout=200, check=True)
