"""An error that a newcomer meets names a fix that is safe, and that the program has not tried already."""

import pickle
from dataclasses import FrozenInstanceError, replace

import pytest

import lessor
import lessor.aio


@pytest.mark.parametrize("name", [object(), 42, ("accounts", object())])
def test_an_object_as_a_name_gets_the_advice_to_use_its_id(name):
    """Two objects for one account can print differently, and would then take different locks."""
    with pytest.raises(lessor.BadRequest, match=r"\bID\b") as caught:
        lessor.lock(name)
    assert "use str()" not in str(caught.value)


def test_missing_endpoints_mention_worker_processes(monkeypatch):
    monkeypatch.delenv("LESSOR_ENDPOINTS", raising=False)
    with pytest.raises(lessor.BadRequest, match="worker process"), lessor.lock("x"):
        pass


@pytest.mark.parametrize(
    "call",
    [
        lambda client: client.acquire(lessor.units("gpus", 1)),
        lambda client: client.try_acquire(lessor.units("gpus", 1)),
        lambda client: client.update_semaphore("gpus", b""),
        lambda client: client.resize_semaphore("gpus", 2),
        lambda client: client.delete_semaphore("gpus"),
    ],
)
def test_a_missing_semaphore_names_its_namespace(client, call):
    with pytest.raises(lessor.NoSuchSemaphore) as caught:
        call(client)
    assert f"in the namespace {client.namespace!r}" in str(caught.value)


@pytest.mark.parametrize("api", [lessor, lessor.aio])
def test_a_recipe_that_is_not_in_the_module_says_where_it_is(api):
    methods = {name for name in vars(api.Client) if not name.startswith("_")} - set(api.__all__)
    assert methods >= {"party", "election", "barrier"}
    for name in methods:
        with pytest.raises(AttributeError, match=rf"use {api.__name__}\.default_client\(\)\.{name}\("):
            getattr(api, name)
    with pytest.raises(AttributeError, match=r"has no attribute 'nothing'$"):
        _ = api.nothing


@pytest.mark.parametrize(
    ("cls", "call"),
    [
        (lessor.Lock, "lessor.lock("),
        (lessor.aio.Lock, "lessor.aio.lock("),
        (lessor.Semaphore, "lessor.semaphore("),
        (lessor.RateLimit, "lessor.rate_limit("),
        (lessor.aio.RateLimit, "lessor.aio.rate_limit("),
        (lessor.CombinedRateLimit, "lessor.rate_limit(...) & "),
        (lessor.aio.CombinedRateLimit, "lessor.aio.rate_limit(...) & "),
    ],
)
@pytest.mark.parametrize("arguments", [(), ("a",), ("a", 3), ("a", 3, 1, 2)])
@pytest.mark.parametrize("options", [{}, {"per": 1}, {"timeout": 1}])
def test_a_class_names_the_function_to_call(cls, call, arguments, options):
    with pytest.raises(TypeError) as caught:
        cls(*arguments, **options)
    assert call in str(caught.value)


def test_the_state_of_a_semaphore_can_still_be_constructed():
    state = lessor.Semaphore("a", ("a",), "shop", 3, units=1, waiting=0, data=b"")
    assert pickle.loads(pickle.dumps(state)) == replace(state, limit=3) != replace(state, limit=4)
    with pytest.raises(FrozenInstanceError):
        state.limit = 4


@pytest.mark.parametrize("api", [lessor, lessor.aio])
@pytest.mark.parametrize("name", [3, lambda user: user])
def test_a_semaphore_without_a_fixed_name_shows_both_forms(api, name):
    with pytest.raises(lessor.BadRequest, match=rf"{api.__name__}\.semaphore\(.*@{api.__name__}\.lock\(lambda"):
        api.semaphore(name)


def test_asyncio_has_no_class_for_a_semaphores_state_and_names_the_function():
    with pytest.raises(AttributeError, match=r"lessor\.aio\.semaphore\("):
        _ = lessor.aio.Semaphore
