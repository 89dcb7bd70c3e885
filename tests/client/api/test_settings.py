"""Every entry point either uses the configured namespace or warns, wherever the setting came from."""

import asyncio

import pytest

import lessor
from lessor.client.shared import settings


def lock(_):
    with lessor.lock("x") as lease:
        return lease


async def lock_async():
    async with lessor.aio.lock("x") as lease:
        return lease


@lessor.recipes.aio.singleton("job")
async def job_async():
    return lessor.recipes.aio.job_lease()


FOLLOW = [lock, lambda _: asyncio.run(lock_async()), lambda cluster: cluster.client()]
JOBS = [lessor.recipes.singleton("job")(lambda _: lessor.recipes.job_lease()), lambda _: asyncio.run(job_async())]
IGNORE = [
    lambda cluster, create=create: create(cluster.endpoints)
    for create in (lessor.connect, lessor.Client, lessor.aio.connect, lessor.aio.Client)
]


@pytest.mark.parametrize("source", ["LESSOR_NAMESPACE", "LESSOR setting"])
def test_a_namespace_is_never_ignored_silently(lessor_node, monkeypatch, caplog, source):
    monkeypatch.setattr(settings, "_configured", None)
    in_code = source != "LESSOR_NAMESPACE"
    monkeypatch.setenv("LESSOR_NAMESPACE", "overridden" if in_code else "shop")
    if in_code:
        lessor.configure(namespace="shop")
    for entry in FOLLOW + JOBS + IGNORE:
        settings._warn_ignored.cache_clear()
        caplog.clear()
        follows = entry in FOLLOW or (in_code and entry in JOBS)
        assert entry(lessor_node).namespace == ("shop" if follows else "default")
        assert (f"{source} selects the namespace 'shop'" in caplog.text) != follows
    assert lessor_node.client("default").namespace == "default"


@pytest.mark.parametrize("name", ["endpoints", "namespace"])
def test_configuring_again_never_moves_the_locks_silently(monkeypatch, caplog, name):
    monkeypatch.setattr(settings, "_configured", None)
    first, second = ("tcp://127.0.0.1:1", "tcp://127.0.0.1:2") if name == "endpoints" else ("first", "second")
    monkeypatch.setenv(f"LESSOR_{name.upper()}", first)
    lessor.configure(**{name: first})
    lessor.configure(request_timeout=2)  # the environment has the same value
    lessor.configure(**{name: second})
    assert not caplog.text
    lessor.configure(request_timeout=2)
    assert f"dropped the {name} {second!r}" in caplog.text
