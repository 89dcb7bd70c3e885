"""Locks, decorators, decorated functions and recipes work after they have been pickled, as by Dask, Ray or Celery."""

import asyncio
import functools
import gc
import inspect
import pickle
import warnings
from contextlib import contextmanager

import cloudpickle
import pytest

import lessor
from lessor.client.shared import client_ref
from lessor.client.shared.settings import location as settings

from ...support import databases
from ...support.tiers import mostly_slow
from .. import pickle_samples as samples

pytestmark = pytest.mark.filterwarnings("ignore:the name 'x' ignores the arguments", "ignore:.* was never used")

APIS = {"blocking": lessor, "asyncio": lessor.aio}


def make_samples(api, client):
    """Return the samples by their role, which says how to use them, and their kind."""
    locks, decorators = samples.make_locks(api, client), samples.make_decorators(api, client)
    return {
        "block": locks | samples.make_blocks(api, client),
        "decorator": decorators,
        "function": locks | decorators,
        # The other decorators reject a generator function.
        "generator": {kind: each for kind, each in (locks | decorators).items() if kind.startswith("rate_limit")},
        "recipe": samples.make_recipes(api),
    }


def send(sample, api, role, kind):
    """Return what a worker receives. cloudpickle saves a local function by value, along with lessor's wrapper."""
    if role in ("function", "generator"):
        sample = sample(samples.make_function(api, kind, generator=role == "generator"))
    return pickle.loads((pickle if role in ("block", "recipe") else cloudpickle).dumps(sample))


@pytest.fixture
def observer(node, namespace_url, monkeypatch):
    """Point the default client at a new namespace, and return another client of it."""
    monkeypatch.setenv("LESSOR_ENDPOINTS", namespace_url)
    monkeypatch.setattr(settings, "_configured", None)
    monkeypatch.setattr(client_ref, "_received_settings", set())
    with lessor.connect(namespace_url) as client:
        yield client
    client_ref._pool.clear()


@contextmanager
def django_database(request):
    from django.core.management import call_command

    from ...adapters.stacks import add_django_database, remove_django_databases

    alias = add_django_database(databases.create("sqlite", request))
    try:
        call_command("migrate", database=alias, verbosity=0)
        yield alias
    finally:
        remove_django_databases()


def list_cases():
    cases = []
    with warnings.catch_warnings(action="ignore"):
        for name, api in APIS.items():
            for role, kinds in {
                role: list(each) for role, each in make_samples(api, api.default_client()).items()
            }.items():
                cases += [pytest.param(api, role, kind, id=f"{name}/{role}/{kind}") for kind in kinds]
        gc.collect()  # an unused sample warns when it is freed
    quick = [case for case in cases if case.id.endswith(("/block/lock", "/function/once, name function, fingerprint"))]
    return mostly_slow(cases, keep=quick)


@pytest.mark.parametrize(("api", "role", "kind"), list_cases())
def test_a_pickled_object_works(api, role, kind, observer, namespace_url):
    async def send_from_asyncio():
        async with lessor.aio.connect(namespace_url) as client:
            return send(make_samples(api, client)[role][kind], api, role, kind)

    with asyncio.Runner() as runner:
        if api is lessor:
            received = send(make_samples(api, observer)[role][kind], api, role, kind)
        else:
            received = runner.run(send_from_asyncio())
        getattr(User(runner, observer, is_async=api is lessor.aio), f"use_{role}")(received, kind)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("role", "kind"),
    [("block", "fixed"), ("function", "fixed"), ("decorator", "name function"), ("function", "name function")],
)
def test_a_pickled_locked_transaction_works(role, kind, observer, request):
    with django_database(request) as alias, asyncio.Runner() as runner:
        sample = samples.make_transactions(alias)[kind == "name function"]
        getattr(User(runner, observer, is_async=False), f"use_{role}")(send(sample, lessor, role, kind), kind)


@pytest.mark.parametrize("kind", ["lock", "once", "singleton", "rate_limit"])
def test_a_wrapper_can_be_pickled_with_its_own_annotations(kind, observer):
    """A partial has no annotations that would replace those of the wrapper."""
    decorator = make_samples(lessor, observer)["function"][kind]
    assert pickle.loads(cloudpickle.dumps(decorator(functools.partial(int, "7"))))() == 7


class User:
    """Uses a sample of either API according to its role, and checks the effect on the node."""

    def __init__(self, runner, observer, *, is_async):
        self.runner, self.observer, self.is_async = runner, observer, is_async

    def use_block(self, block, kind):
        self.check_held(self.inside(block), kind)
        if kind.startswith("rate_limit"):
            with pytest.raises(lessor.AcquireTimeout):
                self.inside(block)

    def use_decorator(self, decorator, kind):
        self.use_function(decorator(samples.make_function(lessor.aio if self.is_async else lessor, kind)), kind)

    def use_generator(self, function, kind):
        async def consume(*args):
            (item,) = [item async for item in function(*args)]
            return item

        self.use_function(consume if self.is_async else lambda *args: list(function(*args)).pop(), kind)

    def use_function(self, function, kind):
        def call(amount=1):
            return self.finish(function("key", amount, self.list_held))

        held = call()
        self.check_held(held, kind)
        if kind.startswith("rate_limit"):
            with pytest.raises(lessor.AcquireTimeout):
                call()
        elif "replay" in kind:
            assert self.finish(function("key", 1, list)) == held
        elif kind.startswith("once") or "every" in kind or "min_hold" in kind:
            assert call() is lessor.SKIPPED
        if "fingerprint" in kind:
            with pytest.raises(lessor.FingerprintDiffers):
                call(amount=2)

    def use_recipe(self, recipe, kind):
        match kind:
            case "default_client":
                self.use_block(recipe.lock("x"), kind)
            case "barrier":
                assert self.finish(recipe.wait()) == 0
            case "double_barrier":
                assert (self.finish(recipe.enter()), self.finish(recipe.leave())) == (0, 0)
            case "election":
                self.use_block(self.finish(recipe.campaign()), kind)
            case "gate":
                assert self.finish(recipe.shut())
                assert self.observer.gate("x").is_shut()
            case "group":
                assert self.finish(recipe.create())
                self.use_block(self.finish(recipe.join("me")), kind)
            case "party":
                self.use_block(self.finish(recipe.join()), kind)
            case _:
                pytest.fail(f"add a case for {kind}")

    def check_held(self, paths, kind):
        prefix = ["x", "key"] if "name function" in kind else ["x"]
        if kind.startswith("rate_limit"):  # a permit is not listed as a lease
            name = ("x", "key" if "name function" in kind else "a")
            with pytest.raises(lessor.AcquireTimeout), self.observer.rate_limit(name, 1, per="1h", timeout=0):
                pass
        else:
            assert prefix in [path[: len(prefix)] for path in paths]

    def list_held(self):
        """Return the paths as lists, which `replay` can store."""
        return [list(resource.path) for lease in self.observer.leases() for resource in lease.resources]

    def inside(self, block):
        async def enter():
            async with block:
                return self.list_held()

        if self.is_async:
            return self.finish(enter())
        with block:
            return self.list_held()

    def finish(self, result):
        return self.runner.run(result) if inspect.iscoroutine(result) else result
