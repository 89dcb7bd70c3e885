"""Uses a client among greenlets, and prints the name of each scenario that passes. Arguments: a mode, and scenarios.

Monkey patching cannot be undone, so this needs a process of its own.
"""

import _thread
import ctypes
import logging
import os
import sys
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

MODE = sys.argv[1]
REAL_THREAD_ID = _thread.get_ident  # before it is patched
WAIT_S = 60

if MODE == "eventlet-without-threads":
    import eventlet as green

    green.monkey_patch(thread=False)
else:
    import gevent as green
    from gevent import monkey

    if MODE == "gevent-after-import":  # as in a gunicorn worker with --preload
        import lessor

        lessor.connect().close()
    if MODE != "gevent-unpatched":
        monkey.patch_all(thread=MODE != "gevent-without-threads")

import lessor  # noqa: E402 - the order is what the modes differ in

logging.getLogger("lessor.client.lock").disabled = True  # it loses leases on purpose
client = lessor.connect(namespace=MODE)


def result(greenlet: Any) -> Any:
    return greenlet.get() if hasattr(greenlet, "get") else greenlet.wait()


def until(condition: Callable[[], object]) -> None:
    while not condition():
        green.sleep(0.01)


def take_turns(lock: Callable[[], AbstractContextManager[Any]]) -> None:
    order = []

    def second() -> None:
        with lock():
            order.append("second")

    def first() -> Any:
        with lock():
            other = green.spawn(second)
            until(lambda: order or client.waiting())
            order.append("first")
        return other

    result(result(green.spawn(first)))
    assert order == ["first", "second"]


def reentrant_lock_excludes_other_greenlets() -> None:
    lock = client.reentrant_lock("reentrant")
    take_turns(lambda: lock)
    with lock as outer, lock as inner:
        assert inner is outer


def cached_lock_excludes_other_greenlets() -> None:
    lock, order = client.cached_lock("cached"), []
    with lock:
        other = green.spawn(lock(order.append), "second")
        green.sleep(0)
        order.append("first")
    result(other)
    assert order == ["first", "second"]


def waiting_for_a_lock_yields() -> None:
    take_turns(lambda: client.lock("plain"))
    shared = client.lock("shared")
    take_turns(lambda: shared)


def killed_greenlet_leaves_the_queue() -> None:
    with client.lock("killed"):
        waiter = green.spawn(client.acquire, "killed")
        until(client.waiting)
        waiter.kill()
        until(lambda: len(client.describe("killed")) == 1)


def waiting_for_a_loss_yields() -> None:
    lease = client.acquire("lost")
    waiter = green.spawn(lease.lost.wait)
    assert not lease.lost.wait(0.01)
    client.break_lease(lease.token, "for a test")
    assert result(waiter)


def callbacks_run_where_threads_do() -> None:
    threads = []
    lease = client.acquire("callback", on_lost=lambda _: threads.append(REAL_THREAD_ID()))
    client.break_lease(lease.token, "for a test")
    until(lambda: threads)
    assert (threads == [REAL_THREAD_ID()]) == (MODE in ("gevent", "gevent-after-import"))


def watches_yield() -> None:
    with client.watch("watched") as watch:
        readers = [green.spawn(watch.next) for _ in range(3)]
        green.sleep(0.05)
        client.acquire("watched").release()
        until(lambda: sum(reader.dead for reader in readers) == 2)
    kinds = [getattr(result(reader), "kind", "closed") for reader in readers]
    assert sorted(kinds) == ["closed", "granted", "released"]


def barrier_opens() -> None:
    barrier = client.barrier("barrier", 2)
    assert sorted(map(result, [green.spawn(barrier.wait) for _ in range(2)])) == [0, 1]


def change_of_leader_is_noticed_without_yielding() -> None:
    leadership = client.election("leader").campaign()
    try:
        with client.stable_leadership("leader") as scope:
            leadership.resign()
            while not scope.changed.is_set():
                pass
    except lessor.recipes.LeadershipChanged:
        return
    raise AssertionError("the scope ended without an error")


def is_renewed(ttl: float, work: Callable[[], object], **options: Any) -> bool:
    try:
        with client.lock("busy", ttl=ttl, **options):
            end = time.monotonic() + 1.5 * ttl
            while time.monotonic() < end:
                work()
    except lessor.LeaseLost:
        return False
    return True


def lease_is_renewed_while_no_greenlet_yields() -> None:
    assert any(is_renewed(ttl, os.getpid) for ttl in (0.6, 4, 20))  # the longer ones are for a machine that stalls


def keeper_renews() -> None:
    hold_the_gil = ctypes.PyDLL(None).usleep
    assert any(is_renewed(ttl, lambda t=ttl: hold_the_gil(int(1.5e6 * t)), keeper="process") for ttl in (0.6, 4, 20))


def client_works_in_a_forked_child() -> None:
    with client.lock("parent") as lease:
        if not (pid := os.fork()):
            with client.lock("child"):
                pass
            os._exit(int(lease.held))
        assert os.waitpid(pid, 0)[1] == 0
        assert lease.held


for name in sys.argv[2:]:
    globals()[name]()
    print(name, flush=True)
client.close()
