"""Subclasses of `str`, `int` and `bytes`, such as enums, behave like their plain values (P3)."""

import enum
from collections.abc import Callable
from typing import Any

import pytest

import lessor
from lessor.actors.embedded import Embedded

from ...support.nodes import running_node
from ...support.tiers import mostly_deep


def as_enum(value: Any) -> Any:
    """Return a member of an enum whose `str` and `format` are not its value."""
    return enum.Enum("Choice", {"MEMBER": value}, type=type(value)).MEMBER


def as_odd_subclass(value: Any) -> Any:
    """Return a value that formats, compares and hashes in its own way."""
    overrides = {
        "__str__": lambda _: "odd",
        "__repr__": lambda _: "odd",
        "__format__": lambda *_: "odd",
        "__eq__": lambda *_: False,
        "__hash__": lambda _: 0,
    }
    return type("Odd", (type(value),), overrides)(value)


def use_everything(node: Embedded, v: Callable[[Any], Any]) -> list[Any]:
    """Call the client with each argument passed through `v`, and return all that is visible of it."""
    options = {"holder": v("me"), "description": v("text"), "request_timeout": v(60), "key": v("")}
    with lessor.connect(v(node.endpoints), v("space"), **options) as client:
        seen: list[Any] = [client.namespace, client.holder]
        client.create_namespace(v("space"), claims_max=v(100), ttl_max=v(900))
        seen += [client.describe_namespace(v("space")).claims_max]
        with client.lock((v("a"), v("b")), ttl=v(600), holder=v("other"), data=v(b"d"), on_lost=v("kill")) as lease:
            token = v(lease.token)
            seen += [lease.path, lease.resources, lease.holder, lease.data, lease.namespace, lease.ticket()]
            lease.update(v(b"e"))
            lease.renew(v(700))
            written = client.write_register((v("a"), v("b")), v(b"r"), token, version=v(0))
            seen += [
                lease.data,
                written,
                client.validate(token).holder,
                lease.write(v(b"s"), version=v(written.version)),
            ]
            checks = client.transaction().if_held(token).if_holder(("a", v("b")), v("other"))
            client.transact(checks.erase(("a", "b"), token).renew(token, v(800)).pin(v("p"), v("entity")))
        seen += [client.pins(), client.unpin(v("p"), v("entity"))]

        client.create_semaphore(v("s"), v(3), v(b"d"))
        seen += [client.resize_semaphore(v("s"), v(4)), client.semaphores(), client.semaphore(v("t"), v(2))]
        units = client.semaphore(v("s")).acquire(v(3))
        units.shrink(v(2))
        seen += [units.resources, client.release(v(units.token)), units.held]
        by_hand = client.acquire(lessor.Resource((v("r"),), lessor.Mode.COUNT, v(1), v(2)))
        seen += [by_hand.resources]
        client.break_lease(v(by_hand.token), v("reason"))
        seen += [by_hand.lost_reason]

        seen += [client.claim(v("c"), v("juju"), v(600)), client.extend(v("c"), v("juju"), v(600))]
        seen += [client.check_holder(v("c"), v("juju")), client.revoke(v("c"), v("juju"))]
        seen += [client.singleton(v("job"), min_hold=v(600))(lambda: sorted(each.name for each in client.leases()))()]
        seen += [client.barrier(v("barrier"), v(1)).wait(), client.workers([v("w")], v(1)).take().path]
        group = client.group(v("g"))
        group.create()
        group.join(v("member"))
        with pytest.raises(lessor.recipes.MemberExists) as exists:
            group.join(v("member"))
        with client.watch(v("c"), since=v(0)) as watch:
            seen += [exists.value, watch.revision, next(watch).kind, len(client.events(v("c"), since=v(0)).events)]
        client.allow_key(v("name"), v("ab" * 32), right=v("hold"), namespace=v("space"), under=v("a"), claims=v(5))
        return [*seen, client.keys()]


def visible(convert: Callable[[Any], Any]) -> list[str]:
    with running_node() as node:
        return [repr(each) for each in use_everything(node, convert)]


@pytest.mark.slow
@pytest.mark.parametrize("convert", mostly_deep([as_enum, as_odd_subclass]))
def test_every_call_does_the_same_as_with_plain_values(convert: Callable[[Any], Any]) -> None:
    assert visible(convert) == visible(lambda value: value)


def test_a_bool_is_still_no_number(client: lessor.Client) -> None:
    with pytest.raises(lessor.BadRequest, match="whole number, got bool"):
        client.release(True)
