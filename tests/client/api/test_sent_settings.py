"""Whatever is pickled with the default client stays in its sender's namespace, in every method.

One process plays both parts: it pickles with the sender's settings, and then switches to those of a worker.
"""

import asyncio
import copy
import inspect
import pickle
from contextlib import suppress

import cloudpickle
import pytest

import lessor
from lessor.client.shared import client_ref
from lessor.client.shared.settings import location as settings

from ...support.tiers import mostly_slow
from .. import pickle_samples as samples

APIS = {"blocking": lessor, "asyncio": lessor.aio}

LOCAL_METHODS = {"cancel", "owned", "release", "leave", "check"}
"""They work on the leases and waits that the object already has."""

ARGUMENTS = {"member": "me"}
"""The values of the methods' required parameters."""


class Processes:
    def __init__(self, monkeypatch, endpoints, url):
        self.monkeypatch, self.endpoints, self.url = monkeypatch, endpoints, url
        self.namespace = url.rpartition("/")[2]

    def become_sender(self, source="configure"):
        self.become_worker()
        self.monkeypatch.delenv("LESSOR_NAMESPACE")
        if source == "configure":
            lessor.configure(namespace=self.namespace)
        elif source == "url":
            self.monkeypatch.setenv("LESSOR_ENDPOINTS", self.url)
        else:
            self.monkeypatch.setenv("LESSOR_NAMESPACE", self.namespace)

    def become_worker(self):
        """Keep only the endpoints. A namespace for each test's worker keeps a failure from blocking other tests."""
        self.monkeypatch.setenv("LESSOR_ENDPOINTS", self.endpoints)
        self.monkeypatch.setenv("LESSOR_NAMESPACE", f"{self.namespace}-worker")
        self.monkeypatch.setattr(settings, "_configured", None)
        client_ref._pool.clear()

    def send(self, value):
        data = cloudpickle.dumps(value)
        self.become_worker()
        return pickle.loads(data)


@pytest.fixture
def processes(node, namespace_url, monkeypatch):
    monkeypatch.setattr(client_ref, "_received_settings", set())
    yield Processes(monkeypatch, node.endpoints, namespace_url)
    client_ref._pool.clear()


def list_used_namespaces():
    return {client.namespace for client in client_ref._pool.values()}


async def finish(result):
    return await result if inspect.isawaitable(result) else result


async def enter(block):
    if "aio" in type(block).__module__.split("."):
        async with block:
            pass
    else:
        with block:
            pass


def make_samples(api):
    """Return everything that can be pickled with the default client. Limits warn unless they are used or pickled."""
    default = api.default_client()
    made = samples.make_locks(api, default) | samples.make_decorators(api, default)
    made |= samples.make_blocks(api, default) | samples.make_recipes(api)
    made |= {"stable_leadership": default.stable_leadership("x")}
    for sample in made.values():
        if hasattr(sample, "_dismiss_reminder"):
            sample._dismiss_reminder()
    del made["default_client"]
    return made


def list_uses(kind, sample):
    """Return the ways to use a sample: in a block, as a decorator, and through each public method."""
    uses = [name for name, _ in inspect.getmembers(type(sample), inspect.isfunction) if name[0] != "_"]
    is_only_decorator = kind.startswith(("once", "singleton")) or "name function" in kind or "cost" in kind
    if not is_only_decorator and (hasattr(sample, "__enter__") or hasattr(sample, "__aenter__")):
        uses.append("with")
    if callable(sample) and not kind.startswith("try_lock"):
        uses.append("@")
    if "cancel_on_loss" in kind:
        uses = [use for use in uses if "acquire" not in use]
    if "name function" in kind:
        uses = [use for use in uses if use != "usage"]  # without a call, it has no name
    return [use for use in uses if use not in LOCAL_METHODS]


def list_cases():
    cases = [
        (name, kind, use)
        for name, api in APIS.items()
        for kind, sample in make_samples(api).items()
        for use in list_uses(kind, sample)
    ]
    return mostly_slow(cases, keep=[("blocking", "semaphore", "acquire"), ("asyncio", "election", "campaign")])


async def use_method(method):
    required = [name for name, each in inspect.signature(method).parameters.items() if each.default is each.empty]
    wait = {"timeout": 0} if method.__name__ == "wait_for_leader" else {}  # nobody campaigns
    result = await finish(method(*[ARGUMENTS[name] for name in required], **wait))
    if hasattr(result, "__exit__") or hasattr(result, "__aexit__"):
        await enter(result)
    elif method.__name__ == "acquire":
        await finish(method.__self__.release())


@pytest.mark.filterwarnings("ignore:the name 'x' ignores the arguments")
@pytest.mark.parametrize(("api", "kind", "use"), list_cases())
def test_every_use_of_a_pickle_is_in_the_senders_namespace(processes, api, kind, use):
    async def main():
        processes.become_sender("url")
        sample = make_samples(APIS[api])[kind]
        received = processes.send(sample(samples.make_function(APIS[api], kind)) if use == "@" else sample)
        responses = (lessor.recipes.NoSuchGroup, lessor.recipes.LeadershipChanged)
        with suppress(*((lessor.AcquireTimeout,) if use == "wait_for_leader" else responses)):
            if use == "@":
                await finish(received("key", 1, list))
            elif use == "with":
                await enter(received)
            else:
                await use_method(getattr(received, use))
        assert list_used_namespaces() == {processes.namespace}

    asyncio.run(main())


@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize("source", mostly_slow(["configure", "url", "variable"]))
def test_a_recipe_keeps_its_namespace_if_a_worker_passes_it_on(processes, api, source):
    async def main():
        processes.become_sender(source)
        election = processes.send(processes.send(APIS[api].default_client().election("x")))
        await enter(await finish(election.campaign()))
        assert list_used_namespaces() == {processes.namespace}

    asyncio.run(main())


def test_a_workers_own_settings_take_precedence(processes):
    processes.become_sender()
    election, seats = processes.send((lessor.default_client().election("y"), lessor.semaphore("x", 1)))
    lessor.configure(namespace=f"{processes.namespace}-own")
    with seats.acquire() as lease, election.campaign() as leadership:
        assert leadership.lease.namespace == lease.namespace == f"{processes.namespace}-own"


@pytest.mark.parametrize("api", APIS)
def test_a_copy_of_the_default_client_is_the_default_client(processes, api):
    processes.become_sender()
    client = APIS[api].default_client()
    assert copy.copy(client) is copy.deepcopy(client) is processes.send(client) is client


def test_a_copy_of_a_recipe_follows_the_settings(processes):
    processes.become_sender("variable")
    election = copy.deepcopy(lessor.default_client().election("x"))
    processes.become_worker()
    with election.campaign() as leadership:
        assert leadership.lease.namespace == f"{processes.namespace}-worker"


@pytest.mark.parametrize("source", ["configure", "url", "variable"])
def test_a_job_runs_in_the_same_namespace_as_in_its_sender(processes, source):
    processes.become_sender(source)
    job = lessor.singleton(processes.namespace)(lambda: lessor.recipes.job_lease().namespace)
    assert job() == processes.namespace
    assert processes.send(processes.send(job))() == processes.namespace
