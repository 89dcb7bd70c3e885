"""Python evaluates annotations only on demand, so a function may name a class that does not exist at run time."""

import threading
import uuid
from functools import cache, partial, partialmethod, wraps
from typing import TYPE_CHECKING, Annotated

import celery
import pytest

import lessor
import lessor.aio
from lessor.adapters.celery import Unique

if TYPE_CHECKING:
    from decimal import Decimal


def charge(amount: Decimal = 1) -> Decimal:
    return amount


def name_of(amount: Decimal) -> str:
    return uuid.uuid4().hex


def on_lost(lease: Decimal) -> None:
    pass


DECORATORS = {
    "lock with on_lost": lambda client: client.lock("fixed", on_lost=on_lost),
    "lock with braces": lambda client: client.lock("{tag}fixed"),
    "once": lambda client: client.once(name_of, keep=60),
    "rate_limit": lambda client: client.rate_limit(name_of, 5, per=1),
    "singleton": lambda client: lessor.singleton(name_of, every=60, client=client),
}


@pytest.mark.parametrize("kind", DECORATORS)
def test_a_decorator_does_not_evaluate_them(node, kind):
    with lessor.connect(node.endpoints, uuid.uuid4().hex) as client:
        assert DECORATORS[kind](client)(charge)(5) == 5


def test_a_fixed_name_is_still_refused_for_once():
    with pytest.raises(lessor.BadRequest, match="ignores the arguments"):

        @lessor.once("fixed", keep=60)
        def pay(amount: Decimal) -> None:
            pass


def never_evaluated():
    pytest.fail("an annotation was evaluated")


def with_f_string(user: Annotated[int, f"below {Decimal}"], account: int = 42): ...


def with_keywords(user: Annotated[int, dict(**never_evaluated())], account: int = 42): ...


def with_quoted_union(user: "Decimal" | None, account: int = 42): ...


class Teller:
    def __call__(self, user: Annotated[int, f"below {Decimal}"], account: int = 42): ...


def debit(user: int, currency: Annotated[str, f"not {Decimal}"], account: int = 42): ...


class User(int):
    debit_euros = partialmethod(debit, "EUR")


class Proxy:
    def __getattr__(self, name):
        return getattr(with_f_string, name)

    def __call__(self, *args, **kwargs):
        return with_f_string(*args, **kwargs)


def forward(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


FUNCTIONS = {
    "f-string": with_f_string,
    "keywords": with_keywords,
    "quoted union": with_quoted_union,
    "method": Teller().__call__,
    "instance": Teller(),
    "proxy": Proxy(),
    "partial": partial(with_f_string),
    "partial method": User.debit_euros,
    "wrapper": forward(with_f_string),
    "cache": cache(with_f_string),
}


@pytest.mark.parametrize("function", FUNCTIONS.values(), ids=FUNCTIONS)
def test_annotations_that_have_no_text_do_not_hide_the_parameters(node, function):
    names = []

    def name(account: Annotated[int, f"below {Decimal}"], user: int):
        names.append((account, user))
        return "account", account

    with lessor.connect(node.endpoints, uuid.uuid4().hex) as client:
        locked = client.rate_limit(name, 5, per=1)(function)
        locked(7, 43)
        locked(7)
        assert names == [(43, 7), (42, 7)]
        with pytest.raises(lessor.BadRequest, match="ignores the arguments"):
            client.once("fixed", keep=60)(function)


def test_a_handler_of_a_spread_may_have_them(node):
    finished = threading.Event()

    def handle(shard: Decimal) -> None:
        finished.set()

    with lessor.connect(node.endpoints, uuid.uuid4().hex) as client:
        client.spread("shards", ["a"], handle, until=finished, settle=0.1)
    assert finished.is_set()


def test_a_unique_task_may_have_them():
    app = celery.Celery(broker="memory://", fixups=[], set_as_current=False)
    assert app.task(charge, base=Unique, unique_until="end", unique_on=["amount"], shared=False)(5) == 5


def test_a_callback_of_an_embedded_node_may_have_them():
    def on_failure(role: str, error: Decimal) -> None:
        pass

    with lessor.embedded(on_failure=on_failure) as node:
        assert node.failure is None
