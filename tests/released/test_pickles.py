"""What the last release has pickled still loads and works. Task queues pass such pickles between releases."""

import asyncio
import inspect
import pickle
import pickletools
import pkgutil
import re
import shutil
from contextlib import ExitStack, contextmanager

import pytest

import lessor
from lessor.client.shared import client_ref, settings

from ..support import databases
from ..support.tiers import mostly_slow
from . import breaks, pickles, samples

ADVICE = (
    "The pickles of the last release need this to stay as it was. Undo the change, or keep the old module, name or "
    "signature as an alias, and give a new attribute a default in its class. Do not edit tests/released/pickles/. "
    'A deliberate break belongs in tests/released/breaks.toml. See "Compatibility" in CONTRIBUTING.md.'
)

MODULES = {
    "actors.errors": "NodeHung NodeNotReady",
    "client.errors": "AcquireCancelled AcquireTimeout CannotGrow ClientClosed DeadlockDetected DirectoryUnusable "
    "KeyRefused LeaseLost LimitDiffers LockMisused NamespaceExists NamespaceInUse NoSuchNamespace NoSuchSemaphore "
    "NotAllowed NotCovered NotHeldError OutOfSequence Refused SemaphoreExists SemaphoreInUse ServiceBusy "
    "SessionExpired SessionStolen TransactionDeclined Unavailable VersionConflict WrongKey",
    "client.holders": "ClaimDenied",
    "client.sansio.search": "ClusterTooOld",
    "client.shared.recipes": "GroupNotEmpty LeadershipChanged MemberExists NoSuchGroup",
    "core.errors": "BadRequest Corrupt ForeignDatabase InvariantBroken LessorError Malformed",
    "fencing.confirm": "PoisonedFence TokenNotHeld",
    "fencing.connections": "NoTransaction",
    "fencing.driver_errors": "StaleSnapshot",
    "fencing.gate": "GuardBusy StaleToken",
    "storage.failures": "DirectoryInUse StorageFailed StorageForbidden",
    "transport.fd_limits": "NoDescriptors",
    "transport.ports": "AddressInUse AddressNotLocal",
}
"""The errors, by the module that their pickles name."""


def test_a_taken_port_raises_the_released_class():
    with lessor.embedded() as node, pytest.raises(lessor.LessorError) as taken:
        lessor.embedded(port=int(node.endpoints.rpartition(":")[2]))
    assert type(taken.value).__name__ == "AddressInUse"


@pytest.mark.parametrize("module", MODULES)
def test_an_error_is_read_and_written_under_its_released_module(module):
    for name in MODULES[module].split():
        reference = f"clessor.{module}\n{name}\n".encode()  # the GLOBAL opcode of protocol 0
        assert pickle.dumps(pickle.loads(reference + b"."), protocol=0).startswith(reference)


def test_every_name_that_a_pickle_needs_exists():
    problems = []
    for name in pickles.read_names():
        label = f"pickled name {name}"
        try:
            with breaks.unless_listed(label):
                pkgutil.resolve_name(name if ":" in name else f"{name}:")
        except (ImportError, AttributeError) as error:
            problems.append(f"{label} ({error})")
    assert not problems, "\n".join([ADVICE, *problems])


def test_the_names_include_what_a_function_looks_up_as_it_runs():
    module, lock = settings, lessor.lock("x")

    def function():
        from lessor.client import errors
        from lessor.core.text import format_name

        return errors, format_name, lambda: (module.resolve, lock.acquire, lock._client.get)

    assert set(pickles.list_reached_names(function)) == {
        "lessor.client",
        "lessor.client.errors",
        "lessor.core.text",
        "lessor.core.text:format_name",
        "lessor.client.shared.settings",
        "lessor.client.shared.settings:resolve",
        "lessor.client.sync.lock:Lock.acquire",
        "lessor.client.shared.client_ref:ClientRef.get",
    }


@pytest.mark.slow
def test_a_record_has_no_path_or_address(tmp_path, monkeypatch):
    saved = list(pickles.FOLDER.glob("*/*.bin"))
    monkeypatch.setattr(pickles, "FOLDER", shutil.copytree(pickles.FOLDER, tmp_path / "pickles"))
    pickles.write_record("1.0.0")
    for path in [*saved, *pickles.FOLDER.glob("1.0.0/*.bin")]:
        for label, data in pickles.read_pickles(path).items():
            texts = [text for _, text, _ in pickletools.genops(data) if isinstance(text, str)]
            assert not [text for text in texts if re.search(r"^/\w|^\w:\\|://", text)], (path, label)


def list_samples():
    """Return the samples that this version of Python can load."""
    cases, quick = [], []
    for path in [pickles.find_record() / name for name in (pickles.PLAIN, pickles.BY_VALUE)]:
        for label, data in pickles.read_pickles(path).items() if path.exists() else ():
            cases.append(pytest.param(label, data, id=label))
            if label.endswith(("/block/lock", "/function/once, name function, fingerprint")):
                quick.append(cases[-1])
    return mostly_slow(cases, keep=quick)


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

    from ..adapters.stacks import add_django_database, remove_django_databases

    alias = add_django_database(databases.create("sqlite", request))
    try:
        call_command("migrate", database=alias, verbosity=0)
        yield alias
    finally:
        remove_django_databases()


@pytest.mark.filterwarnings("ignore:the name 'x' ignores the arguments")
@pytest.mark.parametrize(("label", "data"), list_samples())
def test_a_released_pickle_works(label, data, node, observer, request):
    api, role, kind = label.split("/")
    values = {pickles.ENDPOINTS: node.endpoints, pickles.NAMESPACE: observer.namespace}
    with ExitStack() as stack:
        if kind.startswith("locked_transaction"):
            values[samples.DATABASE] = stack.enter_context(django_database(request))
        user = User(stack.enter_context(asyncio.Runner()), observer, is_async=api == "asyncio")
        try:
            with breaks.unless_listed(f"pickle {label}"):
                getattr(user, f"use_{role}")(pickles.load(data, values), kind)
        except Exception as error:
            error.add_note(ADVICE)
            raise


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
