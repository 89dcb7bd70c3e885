"""The workers of `multiprocessing` have their locks where their parent has them, however they are started."""

import json
import multiprocessing
import os
import pickle
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import pytest

import lessor
from lessor.client.shared.settings import location as settings

from ...support.nodes import running_node
from ...support.tiers import mostly_deep, mostly_slow

PROGRAM = Path(__file__).parent / "programs" / "pool_settings.py"

SCENES = {
    "plain": "shop",
    "configured at import too": "shop",
    "created before configure": "shop",
    "worker of a worker": "shop",
    "options in the initializer": "shop",
    "place in the initializer": "default",
    "second pool": "later",
    "pickle from later": "later",
}
"""The namespace that the worker must use in each scene."""

METHODS = ["spawn", "forkserver"]


@pytest.fixture(scope="module")
def secure_node():
    with running_node(secure=True) as node:
        yield node


@pytest.fixture(autouse=True)
def _no_settings(monkeypatch):
    monkeypatch.setattr(settings, "_configured", None)


@pytest.mark.parametrize(
    ("method", "scene"), mostly_deep(mostly_slow([(method, scene) for method in METHODS for scene in SCENES]))
)
def test_a_worker_inherits_the_endpoints_with_their_key_and_the_namespace(secure_node, monkeypatch, method, scene):
    monkeypatch.setenv("LESSOR_NAMESPACE", "variable")
    command = [sys.executable, PROGRAM, method, scene, secure_node.endpoints, secure_node.key]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == [SCENES[scene]]


def look_around():
    with lessor.try_lock("x") as lease:
        return lease is None, lessor.connect()._config.endpoints


@pytest.mark.slow
@pytest.mark.parametrize("is_configured", [False, True])
@pytest.mark.parametrize("method", mostly_deep(METHODS))
def test_a_worker_uses_the_fixtures_node_except_in_connect(lessor_node, node, method, is_configured):
    if is_configured:
        lessor.configure(node.endpoints, "shop")
    environment = ("LESSOR_ENDPOINTS", node.endpoints)  # a forkserver keeps the environment that it started with
    with (
        lessor_node.client().lock("x"),
        ProcessPoolExecutor(1, multiprocessing.get_context(method), set_variable, environment) as pool,
    ):
        assert pool.submit(look_around).result() == (True, [node.endpoints])


def try_lock(lock):
    return lock.acquire(blocking=False)


@pytest.mark.deep
def test_a_pool_that_outlives_a_test_follows_the_locks_of_the_next(lessor_node):
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        with settings.use_test_cluster("tcp://127.0.0.1:1", ""):  # that of an earlier test
            pool.submit(int).result()
        with lessor.lock("x"):
            assert pool.submit(try_lock, lessor.lock("x")).result() is False


def set_variable(name, value):
    os.environ[name] = value


def test_the_inherited_key_cannot_end_up_in_an_ordinary_pickle():
    lessor.configure("tcp://127.0.0.1:1", key="secret.key")
    with pytest.raises(TypeError, match="security"):
        pickle.dumps(multiprocessing.Process())
