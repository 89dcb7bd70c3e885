"""Issues in other lock services where a lock is tied to the process, thread or object that acquired it (P6)."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import lessor
from lessor import Loss
from lessor.actors.embedded import Embedded

from .conftest import Make, Run

CRASHES = """
import os, sys, lessor
client = lessor.connect(sys.argv[1], sys.argv[2], session_timeout=600)
{acquire}
print(lease.token, {ticket}, flush=True)
os._exit(9)
"""


@pytest.mark.slow
def test_etcd_mutex_cannot_be_resumed_after_a_restart(run: Run, client: lessor.Client) -> None:
    """etcd's Election can be resumed, but not its Mutex: a restarted client waits behind its own old lock."""
    acquire = "lease = client.acquire('x', ttl=600, detached=True)"
    died = run(CRASHES.format(acquire=acquire, ticket="lease.ticket()"))
    assert died.returncode == 9
    token, ticket = died.stdout.split()
    lease = client.resume(ticket)
    assert (lease.token, lease.held) == (int(token), True)
    assert lease.release()


@pytest.mark.slow
def test_consul_and_kazoo_cannot_resume_a_lock_after_a_restart(run: Run, node: Embedded, namespace: str) -> None:
    """Consul's users asked for this. kazoo names its node with a prefix that is lost with the process."""
    acquire = "lease = client.acquire('x', ttl=None)"
    died = run(CRASHES.format(acquire=acquire, ticket="client.session_ticket()"))
    token, ticket = died.stdout.split()
    with lessor.connect(node.endpoints, namespace, session=ticket) as successor:
        [lease] = successor.recover()
        assert (lease.name, lease.token, lease.held) == ("x", int(token), True)
        assert lease.release()


def test_redis_py_lock_cannot_be_released_by_another_thread(client: lessor.Client) -> None:
    """redis-py stores the token in the thread, unless `thread_local=False`."""
    with ThreadPoolExecutor(1) as pool:
        lease = pool.submit(lambda: client.acquire("x", ttl=600)).result()
        assert lease.held
        assert lease.release()
        again = client.acquire("x", timeout=0)
        assert pool.submit(again.release).result()


def test_hazelcast_lock_cannot_be_passed_to_another_thread(make: Make) -> None:
    """Hazelcast does that by design. Here a ticket passes a lease to another client, and informs the old holder."""
    owner, successor = make(), make()
    lease = owner.acquire("x", ttl=600)
    taken = successor.resume(lease.ticket())
    assert lease.lost.wait(60)
    assert (lease.loss, lease.release()) == (Loss.TAKEN_OVER, False), "the old holder cannot release it"
    assert (taken.token, taken.held) == (lease.token, True)
    assert taken.release()
