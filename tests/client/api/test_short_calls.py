"""`lessor.semaphore` and `lessor.singleton`. The tests of every entry point cover what they share with other calls."""

import asyncio
import os
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import lessor
from lessor.client.shared.settings import location as settings

from .test_default_client import _environment  # noqa: F401 - a fixture


def test_both_spellings_of_singleton_name_the_same_job():
    assert lessor.singleton is lessor.recipes.singleton
    assert lessor.aio.singleton is lessor.recipes.aio.singleton


def test_a_semaphore_has_the_class_of_a_clients():
    assert type(lessor.semaphore("x", 1)) is lessor.recipes.Semaphore
    assert type(lessor.aio.semaphore("x", 1)) is lessor.recipes.aio.Semaphore


def test_the_timeout_applies_wherever_none_is_passed(client):
    pool = lessor.semaphore("x", 1, timeout=0)
    with client.lock(lessor.units("x", 1, 1)):
        for call in (pool.__enter__, pool(os.getpid), pool.acquire, lambda: pool.acquire(True)):
            with pytest.raises(lessor.AcquireTimeout):
                call()
        assert pool.acquire(blocking=False) is False


@pytest.mark.parametrize(("own", "passed"), [(0, {"timeout": None}), (0, {"timeout": 600}), (None, {"timeout": -1})])
def test_a_timeout_that_is_passed_wins(client, own, passed):
    pool = lessor.semaphore("x", 1, timeout=own)
    with ThreadPoolExecutor(1) as threads, client.lock(lessor.units("x", 1, 1)):
        waiter = threads.submit(lambda: pool.acquire(**passed).release())
        while len(client.describe("x")) < 2:
            assert not waiter.done()
    assert waiter.result()


def test_a_semaphore_follows_settings_that_come_later(node, monkeypatch):
    monkeypatch.delenv("LESSOR_ENDPOINTS")
    pool = lessor.semaphore("x", 1)
    lessor.configure(node.endpoints, "configured")
    with pool as lease:
        assert lease.namespace == "configured"


def test_threads_and_event_loops_share_one_semaphore(client):
    pool, inside = lessor.aio.semaphore("x", 4, timeout=60), threading.Barrier(5, timeout=60)

    @pool
    async def work():
        for _ in range(2):
            await asyncio.to_thread(inside.wait)

    async def main():
        await asyncio.gather(work(), work())

    with ThreadPoolExecutor(2) as threads:
        loops = [threads.submit(asyncio.run, main()) for _ in range(2)]
        inside.wait()
        assert lessor.semaphore("x", 4).try_acquire() is None
        inside.wait()
    assert ([loop.result() for loop in loops], client.leases()) == ([None, None], [])


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_child_takes_units_of_its_own(client):
    pool = lessor.semaphore("x", 2, timeout=60)
    with pool as parents:
        if not (child := os.fork()):
            code = 1
            try:
                with pool as own:
                    code = own.token == parents.token or pool.try_acquire() is not None
            finally:
                os._exit(code)
        assert os.waitpid(child, 0)[1] == 0
        assert [view.token for view in client.describe("x")] == [parents.token]


def test_a_pickled_semaphore_keeps_its_timeout(client, monkeypatch):
    monkeypatch.setattr("lessor.client.shared.client_ref._received_settings", set())
    copy = pickle.loads(pickle.dumps(lessor.semaphore("x", 1, timeout=0)))
    with client.lock(lessor.units("x", 1, 1)), pytest.raises(lessor.AcquireTimeout):
        copy.acquire()


def test_a_limit_must_match_that_of_the_holders_and_be_left_out_for_a_created_semaphore(client):
    with lessor.semaphore("x", 2), pytest.raises(lessor.LimitDiffers):
        lessor.semaphore("x", 3).acquire()
    with lessor.semaphore("x", 3):
        pass
    client.create_semaphore("created", 3)
    with lessor.semaphore("created"), pytest.raises(lessor.LimitDiffers):
        lessor.semaphore("created", 3).acquire()


class TestConfiguredDirectory:
    """The default client is only created here, so no node starts."""

    @pytest.fixture
    def use(self, tmp_path, monkeypatch):
        monkeypatch.setenv("HOME", str(tmp_path))
        settings._split_variables.clear()

        def configure(configured, variable):
            monkeypatch.setenv("LESSOR_ENDPOINTS", variable)
            lessor.configure(configured)

        yield configure
        settings._split_variables.clear()

    @pytest.mark.parametrize("variable", ["lessor://hunter2.example/shop", "hunter2.example:7411", "local:/hunter2"])
    def test_it_is_refused_if_it_overrides_the_variable(self, use, tmp_path, variable):
        async def lock_in_task():
            await lessor.aio.lock("x").acquire()

        use("local:~/locks", variable)
        job = lessor.singleton("x")(lambda: None)
        for call in (lessor.lock("x").acquire, job, lambda: asyncio.run(lock_in_task())):
            with pytest.raises(lessor.BadRequest, match="LESSOR_ENDPOINTS") as caught:
                call()
            message = str(caught.value)
            assert (str(tmp_path.resolve() / "locks") in message, "hunter2" in message) == (True, False)

    @pytest.mark.parametrize(
        ("configured", "variable"),
        [
            ("local:~/locks", ""),
            ("local:~/locks", " local:~/./locks/"),
            (None, "local:~/locks"),
            ("h1:7411", "local:~/locks"),
        ],
    )
    def test_other_settings_are_accepted(self, use, configured, variable):
        use(configured, variable)
        assert not lessor.default_client()._connection.protocol.closed

    def test_the_fixtures_replace_both(self, use, lessor_node):
        use("local:~/locks", "lessor://h1/shop")
        with lessor.lock("x"):
            assert lessor_node.client().describe("x")
