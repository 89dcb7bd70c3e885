"""Every kind of wait behaves like a plain lock under every disturbance (P7).

Each process makes all the kinds at once, so a test is a whole row of the table. TTLs and ping intervals are longer than
a test may take. A wasted grant, or a client that does not promptly show that it is alive, therefore fails it.
"""

import json
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import lessor
from lessor.client.sync.inspector import Inspector
from lessor.core.endpoints import parse
from lessor.core.wire.commands import ClearMarks, ListClaims
from lessor.testing import Cluster
from lessor.transport.security.keys import make_key, read_service_keys

from ..support.children import read_program
from ..support.tiers import mostly_deep
from ..support.upgrades import wait_for_upgrade
from ..support.waiting import until

KINDS = {"lock", "path", "units", "once", "permit", "pool", "pair"}
PATIENT = {"session_timeout": 600}
PROGRAM = read_program(__file__, "every_wait.py")


class Party:
    def __init__(self, stack, **options):
        self.name, self.served = options["holder"], set()
        command = [sys.executable, "-c", PROGRAM, json.dumps(options)]
        self.process = stack.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        )
        reader = threading.Thread(target=self._read)
        reader.start()
        stack.callback(reader.join)
        stack.callback(self.process.kill)

    def _read(self):
        for line in self.process.stdout:
            self.served = self.served | {line.strip()}

    def tell(self, command):
        print(command, file=self.process.stdin, flush=True)

    def expect_turn(self):
        for kind in sorted(KINDS):
            until(lambda kind=kind: kind in self.served, f"{self.name} is served its {kind}")


class Queues:
    """One queue of each kind, in a namespace of their own."""

    def __init__(self, stack, cluster, namespace):
        self.stack, self.cluster, self.namespace = stack, cluster, namespace
        self.options = {"endpoints": cluster.endpoints, "namespace": namespace, "key": cluster.key or None, **PATIENT}
        self.operator = stack.enter_context(lessor.connect(**self.options))
        self.operator.acquire(("taken", "pool"), ttl=600)

    def claims(self, name):
        page = self.operator._execute(ListClaims(self.namespace, 0, 100))
        return [claim for claim in page.claims if claim.holder == name]

    def wait_for_claims(self, name, count):
        until(lambda: len(self.claims(name)) == count, f"{name} has {count} claims")

    def hold(self, ttl=600, **options):
        party = Party(self.stack, holder="holder", ttl=ttl, **self.options | options)
        party.expect_turn()
        return party

    def join(self, name, ttl=600, **options):
        party = Party(self.stack, holder=name, ttl=ttl, **self.options | options)
        self.wait_for_claims(name, len(KINDS))
        return party

    def line_up(self, **options):
        return self.hold(**options), self.join("first", **options), self.join("second", **options)

    def kill(self, party):
        party.process.kill()
        until(lambda: all(claim.unresponsive_since_ms for claim in self.claims(party.name)), "the leader has noticed")

    def wait_for_return(self, party):
        until(lambda: not any(claim.unresponsive_since_ms for claim in self.claims(party.name)), "it is heard from")

    def end_permit(self):
        """Stand in for the passing of the window, since nothing releases a permit."""
        Inspector(self.operator).clear_marks(ClearMarks(self.namespace, ("all", "permit"), below=False, reason="test"))

    def expect_order(self, holder, *waiters):
        for waiter in waiters:
            assert not waiter.served
            holder.tell("release")
            self.end_permit()
            waiter.expect_turn()
            holder = waiter


def killed_waiter(queues):
    holder, first, second = queues.line_up()
    queues.kill(first)
    queues.expect_order(holder, second)


def killed_holder(queues):
    holder = queues.hold(ttl=6)
    holder.tell("again")
    queues.wait_for_claims("holder", 2 * len(KINDS) - 1)  # a permit that was given is no longer a claim
    first = queues.join("first")
    queues.kill(holder)
    queues.end_permit()
    first.expect_turn()


def cut_longer_than_the_session(queues):
    holder, first, second = queues.hold(), queues.join("first", session_timeout=2), queues.join("second")
    (session,) = {claim.session for claim in queues.claims("first")}
    cluster = queues.cluster
    leader = cluster.wait_for_leader()
    with lessor.connect(**queues.options | {"endpoints": cluster._launcher.handles[leader].endpoint}) as inside:
        cluster.partition(*cluster.nodes, peers=False)
        until(lambda: all(lease.session != session for lease in inside.leases()), "the session has expired")
    cluster.heal()
    queues.wait_for_claims("first", len(KINDS))
    queues.wait_for_return(second)
    queues.expect_order(holder, second, first)


def reconnection(queues):
    holder, first, second = queues.line_up()
    cluster = queues.cluster
    address = cluster._launcher.handles[1].endpoint
    with lessor.connect(**queues.options | {"endpoints": address}) as inside:
        cluster._network.down(1)
        listing = ListClaims(queues.namespace, 0, 100)
        until(lambda: all(claim.token or claim.passed_over for claim in inside._execute(listing).claims), "absence")
    cluster._network.up(1, parse(address)[1])
    queues.wait_for_return(first)
    queues.expect_order(holder, first, second)


def failover(queues):
    parties = queues.line_up()
    queues.cluster.kill_leader()
    queues.expect_order(*parties)


def restart(queues):
    parties = queues.line_up()
    queues.cluster.restart(1)
    queues.expect_order(*parties)


def cancellation(queues):
    holder, first, second = queues.line_up()
    first.tell("cancel")
    queues.wait_for_claims("first", 0)
    queues.expect_order(holder, second)


def restricted_key(queues):
    """Its waits are served like any others, and end when it loses the right."""
    key_dir = queues.cluster._launcher.key_dir
    keys = {}
    for name in ("first", "second"):
        path, public = make_key(key_dir.with_name(name), name, services=read_service_keys(key_dir)[0])
        queues.operator.allow_key(name, public, right="hold", namespace=queues.namespace)
        keys[name] = str(path)
    holder, _, second = queues.hold(), *[queues.join(name, key=key) for name, key in keys.items()]
    queues.operator.revoke_key("first")
    queues.wait_for_claims("first", 0)
    queues.expect_order(holder, second)


def no_ttl(queues):
    """The leases end with their session, and a dead waiter does not get them for the rest of its own."""
    holder, first, second = queues.line_up(ttl=None)
    queues.kill(first)
    queues.kill(holder)
    assert not second.served
    queues.cluster.expire(queues.claims("holder")[0].session)
    queues.end_permit()
    second.expect_turn()


def lock_on_a_parent(queues):
    holder, first = queues.hold(), queues.join("first")
    pool = queues.stack.enter_context(ThreadPoolExecutor())
    parent = pool.submit(queues.operator.acquire, ("all",), ttl=600, holder="parent", timeout=100)
    queues.wait_for_claims("parent", 1)
    second = queues.join("second")
    queues.expect_order(holder, first)
    assert not parent.done()
    first.tell("release")
    lease = parent.result()
    assert not any(claim.token for claim in queues.claims("second"))
    queues.end_permit()
    until(lambda: second.served == {"permit"}, "the permit, which holds no path")
    lease.release()
    second.expect_turn()


DISTURBANCES = (
    killed_waiter,
    killed_holder,
    cut_longer_than_the_session,
    reconnection,
    failover,
    restart,
    cancellation,
    restricted_key,
    no_ttl,
    lock_on_a_parent,
)


@pytest.mark.slow
@pytest.mark.parametrize("disturbance", mostly_deep(DISTURBANCES, keep=[killed_waiter, killed_holder, failover]))
def test_every_kind_of_wait(disturbance):
    nodes, secure = 3 if disturbance is failover else 1, disturbance in (restricted_key, no_ttl)
    with Cluster(nodes, processes=disturbance in (failover, restart), secure=secure) as cluster, ExitStack() as stack:
        wait_for_upgrade(cluster.endpoints.split(","), cluster.key or None)
        disturbance(Queues(stack, cluster, "waits"))
