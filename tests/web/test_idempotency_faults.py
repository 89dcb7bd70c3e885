"""`Idempotency-Key` on real processes: during an upgrade from 0.15.0, and while instances and leaders are killed."""

import http.client
import json
import os
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from itertools import count
from random import Random

import pytest

import lessor
from lessor.core import limits
from lessor.testing.local_cluster import LocalCluster

from ..support.releases import install_release
from ..support.seeds import derive_seed
from ..support.sockets import HOST
from ..support.upgrades import wait_for_upgrade
from ..support.waiting import until
from .conftest import WebClient
from .helpers import call_api, run_web_process


@contextmanager
def serve(cluster, **settings):
    with run_web_process(cluster.endpoints, "--port", "0", **settings) as (_, address):
        yield WebClient(int(address.rpartition(":")[2]))


def post(web, key, **fields):
    status, _, content = web.request(
        "POST", "/api/leases", {"name": key, "ttl": 600} | fields, {"Idempotency-Key": key}
    )
    return status, json.loads(content)


@pytest.mark.slow
def test_no_key_gets_a_second_holder_during_an_upgrade(tmp_path):
    release = install_release("0.15.0", tmp_path)
    with LocalCluster(1) as cluster, ExitStack() as stack:
        cluster.start(env=release)
        old, new = [stack.enter_context(serve(cluster, env=os.environ | env)) for env in (release, {})]
        client = stack.enter_context(lessor.connect(cluster.endpoints))
        before = post(old, "before", mode="read")[1]
        plain = call_api(new, "POST", "/api/leases", {"name": "plain", "ttl": 600}, 201)
        status, error = post(new, "before", mode="read")
        assert (status, error["code"], error["indefinite"]) == (501, "cluster_too_old", False)
        assert call_api(new, "DELETE", f"/api/leases/{plain['token']}") == {"released": True}

        cluster.stop(1)
        cluster.start()
        wait_for_upgrade(cluster.endpoint_of.values())
        meanwhile = post(old, "meanwhile")[1]
        times = {"waited": 0, "expires_in": 0, "held_for": 0}
        for web in (new, old):
            assert post(web, "before", mode="read")[1] | times == before | times
            assert post(web, "meanwhile")[1]["token"] == meanwhile["token"]

        token = post(new, "exclusive")[1]["token"]
        assert post(old, "exclusive")[1]["code"] == "busy"
        assert [lease.token for lease in client.describe("exclusive")] == [token]


@pytest.mark.deep
def test_an_old_instance_reports_no_shared_lease_for_a_key_of_a_new_one(tmp_path):
    with LocalCluster(1) as cluster:
        cluster.start()
        with serve(cluster, env=os.environ | install_release("0.15.0", tmp_path)) as old, serve(cluster) as new:
            token = post(new, "shared", mode="read")[1]["token"]
            assert post(old, "shared", mode="read")[1]["code"] == "unavailable"
            with lessor.connect(cluster.endpoints) as client:
                until(lambda: [lease.token for lease in client.leases()] == [token], "only the first lease is left")


class Callers:
    """Each takes a lock again and again. It loses some responses, abandons some waits, and uses either instance."""

    def __init__(self, ports):
        self.ports, self.stop = ports, threading.Event()
        self.tokens, self.late, self.outcomes = defaultdict(set), set(), Counter()

    def run(self, number):
        rng = Random(derive_seed(f"keyed caller {number}"))
        for key in (f"{number}-{index}" for index in count()):
            if self.stop.is_set():
                return
            body = {"name": f"lock-{number % 2}", "ttl": rng.choice((8, 30, 600)), "holder": key}
            body["mode"] = "write" if number % 3 else "read"
            if rng.random() < 0.03:
                self._abandon(rng, f"abandoned {key}", body)
            token = self._acquire(rng, key, body)
            self.stop.wait(rng.random() * 0.1)  # the work under the lock
            while self._send(rng, "DELETE", f"/api/leases/{token}")[0] != 200:
                pass

    def _abandon(self, rng, key, body):
        """Wait briefly, and never retry. The short TTL ends a lease whose response is lost."""
        self._send(rng, "POST", "/api/leases", body | {"holder": key, "ttl": 0.2, "timeout": 0.02}, key)

    def _acquire(self, rng, key, body):
        while True:
            began = time.monotonic()
            terms = body | {"timeout": rng.choice((0.02, 0.1, 0.5))}
            status, reply = self._send(rng, "POST", "/api/leases", terms, key)
            assert status in (0, 201, 409, 503, 504), reply
            if status == 201:
                self.tokens[key].add(reply["token"])
                if rng.random() < 0.7:
                    return reply["token"]
            elif time.monotonic() - began > limits.IDEMPOTENCY_GRACE_MS / 2000:
                self.late.add(key)  # the machine has stalled

    def _send(self, rng, method, path, body=None, key=""):
        timeout = 60 if rng.random() < 0.8 else rng.random() * 0.02 + 0.001
        with closing(http.client.HTTPConnection(HOST, rng.choice(self.ports), timeout=timeout)) as connection:
            try:
                connection.request(method, path, json.dumps(body), {"Idempotency-Key": key} if key else {})
                response = connection.getresponse()
                result = response.status, json.load(response)
            except OSError, http.client.HTTPException:
                result = 0, None
        self.outcomes[result[0]] += 1
        return result


@pytest.mark.deep
def test_keys_survive_lost_responses_killed_instances_and_killed_leaders():
    with LocalCluster(3) as cluster, ExitStack() as first, ExitStack() as second, ThreadPoolExecutor(12) as pool:
        cluster.start()
        wait_for_upgrade(cluster.endpoint_of.values())
        stacks = first, second
        callers = Callers([stack.enter_context(serve(cluster)).port for stack in stacks])
        futures = [pool.submit(callers.run, number) for number in range(12)]
        try:
            for round_ in range(12):
                goal = len(callers.tokens) + 40
                until(lambda: len(callers.tokens) > goal or any(one.done() for one in futures), "progress")  # noqa: B023
                if round_ % 3 == 2:
                    cluster.kill(leader := cluster.wait_for_leader())
                    cluster.start(leader)
                else:
                    stacks[index := round_ % 2].close()
                    callers.ports[index] = stacks[index].enter_context(serve(cluster)).port
        finally:
            callers.stop.set()
        for future in futures:
            future.result()
        with lessor.connect(cluster.endpoints) as client:
            until(lambda: not client.leases(), "nothing stays held")
            claims, since = defaultdict(set), 0
            while events := (page := client.events((), below=True, since=since)).events:
                for event in events:
                    claims[event.holder].add(event.claim)
                since = page.revision
    print(f"{len(callers.tokens)} keys, {len(callers.late)} late, responses: {dict(callers.outcomes)}")
    assert {key: tokens for key, tokens in callers.tokens.items() if len(tokens) > 1} == {}
    assert {key: claims[key] for key in callers.tokens.keys() - callers.late if len(claims[key]) != 1} == {}
    assert min(callers.outcomes[0], callers.outcomes[409]) > 50
