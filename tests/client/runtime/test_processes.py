"""Processes that start and end in different ways release what they hold, and only that."""

import copy
import os
import pickle
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor.actors.embedded import Embedded

from ...support.children import WARNINGS_AS_ERRORS
from ...support.tiers import mostly_deep, mostly_slow
from ...support.timeouts import EXTEND_CLOSE_TIMEOUTS


@pytest.fixture
def observer(node: Embedded, request: pytest.FixtureRequest) -> Iterator[lessor.Client]:
    with lessor.connect(node.endpoints, request.node.name[:200]) as client:
        yield client


def run(program: str, observer: lessor.Client, tmp_path: Path) -> str:
    """Run a program from a file, as `multiprocessing` needs; it must exit with 0 and print no errors."""
    file = tmp_path / "program.py"
    file.write_text(EXTEND_CLOSE_TIMEOUTS + textwrap.dedent(program), encoding="utf-8")
    ended = subprocess.run(
        [sys.executable, *WARNINGS_AS_ERRORS, str(file)],
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
        env={
            **os.environ,
            "PYTHONFAULTHANDLER": "1",
            "LESSOR_ENDPOINTS": ",".join(observer._config.endpoints),
            "IN": observer.namespace,
        },
    )
    assert (ended.returncode, ended.stderr) == (0, "")
    return ended.stdout.strip()


# --- multiprocessing -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("method", mostly_deep(mostly_slow(["fork", "spawn", "forkserver"])))
def test_a_multiprocessing_job_releases_its_leases_at_its_end(
    observer: lessor.Client, tmp_path: Path, method: str
) -> None:
    program = f"""
        import multiprocessing, os, lessor
        def job():
            global client
            client = lessor.connect(namespace=os.environ["IN"])
            client.acquire("x", ttl=600)
        if __name__ == "__main__":
            process = multiprocessing.get_context("{method}").Process(target=job)
            process.start()
            process.join()
            assert process.exitcode == 0
        """
    run(program, observer, tmp_path)
    assert observer.leases() == []


@pytest.mark.slow
def test_a_forked_child_using_its_parents_client_releases_only_its_own_leases(
    observer: lessor.Client, tmp_path: Path
) -> None:
    program = """
        import multiprocessing, os, lessor
        client = lessor.connect(namespace=os.environ["IN"])
        lease = client.acquire("of the parent", ttl=600)
        def job(client):
            client.acquire("of the child", ttl=600)
        process = multiprocessing.get_context("fork").Process(target=job, args=(client,))
        process.start()
        process.join()
        print([view.name for view in client.leases()])
        """
    assert run(program, observer, tmp_path) == "['of the parent']"
    assert observer.leases() == []


@pytest.mark.deep
@pytest.mark.parametrize("has_thread", mostly_deep([False, True]))
def test_a_celery_child_releases_its_leases_last_unless_a_thread_still_works(
    observer: lessor.Client, tmp_path: Path, *, has_thread: bool
) -> None:
    pytest.importorskip("billiard")
    program = f"""
        import billiard.pool, os, threading, lessor
        def job():
            global lease
            lease = lessor.connect(namespace=os.environ["IN"]).acquire("x", ttl=600)
            if {has_thread}:
                threading.Thread(target=threading.Event().wait).start()
        def on_exit(pid, status):  # Celery sends `worker_process_shutdown` from here
            print("held", lease.held, flush=True)
        pool = billiard.pool.Pool(1, on_process_exit=on_exit)
        pool.apply(job)
        pool.close()
        pool.join()
        """
    assert run(program, observer, tmp_path) == "held True"
    assert len(observer.leases()) == has_thread


CELERY_CHILD = """
import asyncio, billiard.pool, logging, os, threading, lessor, lessor.aio

logging.disable(logging.WARNING)  # about the leases that are taken over or broken

def connect(api=lessor, **options):
    return api.connect(namespace=os.environ["IN"], **options)

def in_daemon(work):
    threading.Thread(target=work, daemon=True).start()
    is_working.wait()

def stay():
    is_working.set()
    threading.Event().wait()

def in_ended_thread(work):
    (thread := threading.Thread(target=work)).start()
    thread.join()

def job():
    global client, is_working, kept
    client, is_working, kept = connect(session_timeout=600), threading.Event(), []
    kept.append(client.acquire("of the exiting thread", ttl=600))
    in_ended_thread(lambda: kept.append(client.acquire("of an ended thread", ttl=600)))
    kept.append(other := connect())
    other.acquire("of another client", ttl=600)
    prepare()
    in_daemon(work)

def prepare():
    pass

{}

pool = billiard.pool.Pool(1)
pool.apply(job)
pool.close()
pool.join()
"""

DAEMON_WORK = {
    "lock": """
        def work():
            with client.lock("x", ttl=600):
                stay()
        """,
    "a lease without a TTL": """
        def work():
            with client.lock("x", ttl=None):
                stay()
        """,
    "workers": """
        def work():
            with client.workers(["x"], 1, ttl=600) as workers:
                workers.take()
                stay()
        """,
    "resume": """
        def prepare():
            kept.append(client.acquire("x", ttl=600))
        def work():
            kept.append(client.resume(kept[-1].ticket()))
            stay()
        """,
    "recover": """
        def prepare():
            kept.append(first := connect())
            first.acquire("x", ttl=600)
            kept.append(connect(session=first.session_ticket()))
        def work():
            kept.append(kept[-1].recover())
            stay()
        """,
    "a cached lock": """
        def prepare():
            kept.append(client.cached_lock("x", ttl=600, idle=600, tenure=600))
            with kept[-1]:
                pass
        def work():
            with kept[-1]:
                stay()
        """,
    "an announcement that has rejoined": """
        def work():
            with client.party("x", ttl=600).announce() as announcement:
                first, standing = announcement._entry
                client.break_lease(first.token, "test")
                while standing.lease.token == first.token:
                    client.ping()
                stay()
        """,
    "asyncio": """
        async def hold():
            async with connect(lessor.aio).lock("x", ttl=600):
                is_working.set()
                await asyncio.Event().wait()
        def work():
            asyncio.run(hold())
        """,
    "a stopped event loop": """
        async def acquire():
            return await connect(lessor.aio).acquire("x", ttl=600)
        def work():
            kept.append(asyncio.new_event_loop().run_until_complete(acquire()))
            stay()
        """,
}


@pytest.mark.deep
@pytest.mark.parametrize("work", mostly_deep(DAEMON_WORK))
def test_a_celery_child_leaves_the_leases_of_a_live_daemon_thread(
    observer: lessor.Client, tmp_path: Path, work: str
) -> None:
    pytest.importorskip("billiard")
    run(CELERY_CHILD.format(textwrap.dedent(DAEMON_WORK[work])), observer, tmp_path)
    assert [view.name for view in observer.leases()] == ["x"]


@pytest.mark.deep
@pytest.mark.parametrize(
    "lock", mostly_deep(['client.lock("x")', 'client.cached_lock("x", ttl=600, idle=600, tenure=600)'])
)
def test_a_celery_child_ends_its_sessions_if_its_daemon_threads_hold_nothing(
    observer: lessor.Client, tmp_path: Path, lock: str
) -> None:
    pytest.importorskip("billiard")
    work = f"""
        def work():
            kept.append({lock})
            with kept[-1]:
                pass
            stay()
        """
    run(CELERY_CHILD.format(textwrap.dedent(work)), observer, tmp_path)
    assert observer.leases() == []
    assert observer.sessions() == []


@pytest.mark.slow
def test_threads_that_outlive_the_childs_function_keep_their_leases(observer: lessor.Client, tmp_path: Path) -> None:
    program = """
        import concurrent.futures, multiprocessing, os, threading, time, lessor
        def work():
            with client.lock("x", ttl=600) as lease:
                entered.set()
                time.sleep(0.5)  # job() has returned by now
                print("held", lease.held, flush=True)
        def job():
            global client, entered, pool
            client, entered = lessor.connect(namespace=os.environ["IN"]), threading.Event()
            client.acquire("y", ttl=600)
            pool = concurrent.futures.ThreadPoolExecutor(1)
            pool.submit(work)
            entered.wait()
        process = multiprocessing.get_context("fork").Process(target=job)
        process.start()
        process.join()
        """
    assert run(program, observer, tmp_path) == "held True"
    assert observer.leases() == []


@pytest.mark.deep
def test_fork_hooks_neither_log_nor_run_the_programs_code(observer: lessor.Client, tmp_path: Path) -> None:
    """Such code can yield to other greenlets in the middle of a fork, or wait for a lock that nobody will release."""
    program = """
        import asyncio, logging, os, sys, threading, lessor, lessor.aio, lessor.fencing.file

        def callback(*_):
            pass

        def record(frame, event, _):
            if event == "call" and frame.f_globals["__name__"] in ("__main__", "logging") or (
                frame.f_code is threading.Thread.start.__code__
            ):
                caller = frame.f_back
                while caller and not caller.f_globals["__name__"].startswith("lessor"):
                    caller = caller.f_back
                if caller:
                    calls.append((caller.f_code.co_name, frame.f_code.co_name))

        async def leave_a_task_waiting():
            client = lessor.aio.connect(namespace=os.environ["IN"])
            lease = await client.acquire("y", ttl=600, on_lost=callback)
            lease.lost._waiters.append(waiter := asyncio.get_running_loop().create_future())
            waiter.add_done_callback(callback)
            return lease, client.watch("y")

        calls = []
        loop = asyncio.new_event_loop()
        kept = loop.run_until_complete(leave_a_task_waiting())
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()
        with lessor.embedded(http_port=0), lessor.connect(namespace=os.environ["IN"]) as client:
            with client.lock("x", ttl=600, on_lost=callback) as lease, client.watch("x"):
                lease.on_change(callback)
                sys.setprofile(record)
                pid = os.fork()
                sys.setprofile(None)
                if not pid:
                    print(calls, flush=True)
                    os._exit(0)
                os.waitpid(pid, 0)
                print(calls, flush=True)
        kept[0].lost._waiters.clear()
        """
    assert run(program, observer, tmp_path).split() == ["[]", "[]"]


def test_pickling_a_client_or_lease_is_refused_with_a_remedy(observer: lessor.Client) -> None:
    lease = observer.acquire("x")
    cases: list[tuple[Any, str]] = [
        (observer, "a client belongs to its process and cannot be pickled; call lessor.connect"),
        (lease, "a lease belongs .* pass lease.ticket"),
        (observer.semaphore("x", 1), "a client belongs"),
        (lessor.aio.connect(observer._config.endpoints), "a client belongs"),
    ]
    for found, match in cases:
        with pytest.raises(TypeError, match=match):
            pickle.dumps(found)
        with pytest.raises(TypeError, match="belongs to its process"):
            copy.deepcopy(found)
    lease.release()


# --- interpreter exit ------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_thread_can_connect_after_the_main_thread_has_ended(observer: lessor.Client, tmp_path: Path) -> None:
    program = """
        import os, threading
        def work():
            threading.main_thread().join()
            import lessor
            with lessor.connect(namespace=os.environ["IN"]) as client:
                with client.lock("x") as lease, client.workers(["y", "z"], 2) as workers:
                    print(lease.held, next(workers).held, next(workers).held)
        threading.Thread(target=work).start()
        """
    assert run(program, observer, tmp_path) == "True True True"
    assert observer.leases() == []


@pytest.mark.slow
def test_exit_handlers_can_still_use_the_client(observer: lessor.Client, tmp_path: Path) -> None:
    program = """
        import atexit, os, lessor
        atexit.register(lambda: print(lease.held, client.acquire("y").held))
        client = lessor.connect(namespace=os.environ["IN"])
        lease = client.acquire("x", ttl=600)
        """
    assert run(program, observer, tmp_path) == "True True"
    assert observer.leases() == []


@pytest.mark.deep
def test_busy_daemon_threads_end_silently_with_the_program(observer: lessor.Client, tmp_path: Path) -> None:
    program = """
        import os, threading, lessor
        client, begun = lessor.connect(namespace=os.environ["IN"]), threading.Barrier(5)
        def work(number):
            turns = 0
            while True:
                with client.lock(f"name {number}") as lease:
                    lease.progress()
                turns += 1
                if turns == 3:
                    begun.wait()
        for number in range(4):
            threading.Thread(target=work, args=(number,), daemon=True).start()
        begun.wait()
        """
    for _ in range(3):
        run(program, observer, tmp_path)
    assert observer.leases() == []


# --- endpoints from the environment ----------------------------------------------------------------------------------


@pytest.mark.parametrize("connect", [lessor.connect, lessor.aio.connect], ids=["blocking", "asyncio"])
def test_endpoints_default_to_the_environment_variable(connect: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LESSOR_ENDPOINTS", "tcp://h1:7411, tcp://h2:7411")
    assert connect()._config.endpoints == ["tcp://h1:7411", "tcp://h2:7411"]
    for unset in ("", " ", None):
        if unset is None:
            monkeypatch.delenv("LESSOR_ENDPOINTS")
        else:
            monkeypatch.setenv("LESSOR_ENDPOINTS", unset)
        with pytest.raises(lessor.BadRequest, match="pass them to connect\\(\\) or set LESSOR_ENDPOINTS"):
            connect()
