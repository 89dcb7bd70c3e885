"""Python evaluates annotations only on demand, so a function may name a class that does not exist at run time."""

import threading
import uuid
from typing import TYPE_CHECKING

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
