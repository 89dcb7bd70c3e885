"""Any text without control characters is a name, through every part of the client."""

import asyncio

import pytest

import lessor
import lessor.aio
from lessor.core import limits
from lessor.fencing import resource_of

from ...support.keyed import keyed
from ...support.names import ESCAPED_NAME, UNICODE_NAME
from ...support.tiers import mostly_slow

PATH = ("upload", UNICODE_NAME)
FILE_NAMES = [
    "Screenshot at 10.00.00\u202fAM.png",
    "\u5c71\u7530\u3000\u592a\u90ce.pdf",
    "\u0645\u06cc\u200c\u0631\u0648\u0645.txt",
    "10\u00a0kg.csv",
]


@pytest.mark.slow
def test_names_are_exact(client):
    names = [*FILE_NAMES, "10 kg.csv", "10kg.csv", "\xe9", "e\u0301", "x", "x\u200b", "\ufeffx", "x\u3000", "\u3000"]
    for name in names:
        assert client.acquire(("upload", name), timeout=0).path == ("upload", name)
    assert sorted(lease.path[1] for lease in client.leases()) == sorted(names)


@pytest.mark.slow
def test_the_first_request_of_a_new_cluster_may_have_such_a_name(monkeypatch):
    monkeypatch.setattr(limits, "UPGRADE_WAIT_MS", 60_000)  # in case the machine stalls

    async def main(endpoints):
        async with lessor.aio.connect(endpoints) as client, client.lock(PATH) as lease:
            assert lease.path == PATH
            assert await client.try_acquire("upload") is None

    with lessor.embedded() as node:
        asyncio.run(main(node.endpoints))


RECIPES = {
    "reentrant_lock": lambda client: client.reentrant_lock(PATH).acquire(),
    "cached_lock": lambda client: client.cached_lock(PATH).__enter__(),
    "semaphore": lambda client: client.semaphore(PATH, 2).acquire(),
    "election": lambda client: client.election(PATH).campaign(),
    "barrier": lambda client: client.barrier(PATH, 1).wait(60),
    "double_barrier": lambda client: client.double_barrier(PATH, 1).enter(60),
    "gate": lambda client: client.gate(PATH).shut(),
    "party": lambda client: client.party(PATH).join(),
    "group": lambda client: client.group(PATH).create(),
    "workers": lambda client: client.workers([PATH], 1).take(60),
    "singleton": lambda client: client.singleton(PATH, min_hold=60)(lambda: None)(),
}


@pytest.mark.parametrize("recipe", mostly_slow(RECIPES))
def test_recipes(client, recipe):
    with client.watch(PATH, below=True) as watch:
        _kept = RECIPES[recipe](client)
        assert next(iter(watch)).path[:2] == PATH


def test_stored_objects_and_tickets(client):
    client.create_semaphore((UNICODE_NAME, "pool"), 2)
    client.pin(PATH, "entity")
    lease = client.acquire(PATH, ttl=600, detached=True)
    client.write_register(PATH, b"value", lease.token)
    assert [semaphore.path for semaphore in client.semaphores()] == [(UNICODE_NAME, "pool")]
    assert [record.path for record in (*client.pins(), *client.registers())] == [PATH, PATH]
    assert client.read_register(PATH).data == b"value"
    assert client.resume(lease.ticket()).path == PATH


def test_messages_escape_the_name(client):
    with client.lock(PATH) as lease, pytest.raises(lessor.AcquireTimeout) as raised:
        client.acquire(PATH, timeout=0)
    for text in (str(raised.value), repr(lease), str(lessor.fencing.StaleToken(resource_of(lease), 1, 2))):
        assert text.isprintable()
        assert ESCAPED_NAME[:20] in text


@pytest.mark.slow
def test_a_right_covers_exactly_its_name(tmp_path):
    with keyed(tmp_path, 1) as cluster:
        with lessor.connect(cluster.connect_to, key=cluster.key("alice")) as operator:
            key = cluster.make_unknown_key("carol")
            public = key.with_suffix(".pub").read_text().split()[0]
            operator.allow_key("carol", public, right="hold", namespace="default", under=UNICODE_NAME)
            rules = operator.keys()
            assert [right.path for rule in rules for right in rule.rights] == [(UNICODE_NAME,)]
        assert cluster.take(UNICODE_NAME, key)
        with pytest.raises(lessor.NotAllowed):
            cluster.take(UNICODE_NAME.strip(), key)
