"""How callers specify resources, and which specifications are rejected before anything is sent."""

import re
from typing import Any

import pytest

import lessor
from lessor.client.errors import BadRequest
from lessor.client.resources import flatten_resources, read, to_path, to_resources, units, write
from lessor.core import limits
from lessor.core.wire.commands import Claim
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.validation import check_operation

X = Resource(("x",), Mode.WRITE)


@pytest.mark.parametrize(
    ("want", "resources"),
    [
        ("x", (X,)),
        ("x/y", (Resource(("x/y",), Mode.WRITE),)),
        (("x", "y"), (Resource(("x", "y"), Mode.WRITE),)),
        (X, (X,)),
        (read("x"), (Resource(("x",), Mode.READ),)),
        (read(), (Resource((), Mode.READ),)),
        (write(), (Resource((), Mode.WRITE),)),
        (write("a", "b"), (Resource(("a", "b"), Mode.WRITE),)),
        (units("s"), (Resource(("s",), Mode.COUNT, 1, 0),)),
        (units(("s", "t"), 3, limit=4), (Resource(("s", "t"), Mode.COUNT, 3, 4),)),
        ([read("a"), X], (Resource(("a",), Mode.READ), X)),
        ((one for one in (X, read("b"))), (X, Resource(("b",), Mode.READ))),
    ],
)
def test_each_notation_yields_its_resources(want: Any, resources: tuple[Resource, ...]) -> None:
    assert to_resources(want) == resources


@pytest.mark.parametrize(
    "want", [None, 7, b"x", ("x", 7.0), ["x", 7], ["x", None], [X, "x"], ["x", X], {"x": 1}.items()]
)
def test_an_invalid_resource_is_refused(want: Any) -> None:  # P11
    with pytest.raises(BadRequest):
        to_resources(want)


@pytest.mark.parametrize("want", [["a", "b"], (name for name in ("a", "b"))])
def test_a_list_of_names_is_refused_outside_lock_all(want: Any) -> None:
    """`lock_all` takes such a list as two names, so no other call may read it as the path a/b."""
    with pytest.raises(
        BadRequest, match=re.escape("as in ('a', 'b'); to lock multiple names, pass [lessor.write('a'), ")
    ):
        to_resources(want)


@pytest.mark.parametrize("name", [None, 7, b"x", ["x", b"y"], {"x"}])
def test_an_invalid_name_is_refused(name: Any) -> None:
    with pytest.raises(BadRequest, match=r"^(a name|each path segment) must be a string"):
        to_path(name)


@pytest.mark.parametrize(
    ("count", "limit", "text"),
    [
        *((count, None, "count must be a whole number") for count in (True, 1.0, "1", None)),
        *((1, limit, "limit must be a whole number") for limit in (True, 1.5, "3")),
        *((count, None, "count must be between 1 and") for count in (0, -1, 2**63)),
        *((1, limit, "limit must be between") for limit in (-1, 2**63)),
        (1, 0, "limit must be at least 1, got 0; use None for an existing semaphore"),
        (5, 4, "above the limit of 4"),
    ],
)
def test_invalid_units_are_refused(count: Any, limit: Any, text: str) -> None:
    with pytest.raises(BadRequest, match=text):
        units("s", count, limit)


@pytest.mark.parametrize(
    "want",
    [
        Resource(("s",), Mode.COUNT, 0),
        Resource(("s",), Mode.COUNT, 5, 4),
        [units("s"), units("s", 2)],
        "",
        ("x", ""),
        "x" * (limits.NAME_BYTES_MAX + 1),
        [write(str(number)) for number in range(limits.RESOURCES_PER_CLAIM_MAX + 1)],
    ],
)
def test_an_invalid_claim_is_refused_before_it_is_sent(want: Any) -> None:
    with pytest.raises(BadRequest):
        check_operation(Claim("default", to_resources(want), "me", b"", 0, 0, detached=False))


@pytest.mark.parametrize("nothing", [[], (), iter(())], ids=["list", "tuple", "iterator"])
def test_an_empty_list_does_not_mean_the_whole_namespace(nothing: Any) -> None:
    with pytest.raises(BadRequest, match="no name given") as caught:
        to_resources(nothing)
    assert "namespace" not in str(caught.value)


def test_lock_all_refuses_a_single_text() -> None:
    with pytest.raises(BadRequest, match="must be a list, got 'ledger'"):
        flatten_resources("ledger")
    assert [one.path for one in flatten_resources(["ledger", ("a", "b")])] == [("ledger",), ("a", "b")]


@pytest.mark.parametrize(
    ("names", "paths"), [(["user", 42], [("user",), ("42",)]), ([("a", "b"), "c"], [("a", "b"), ("c",)])]
)
def test_the_advice_for_a_list_locks_each_of_its_items(names, paths):
    with pytest.raises(BadRequest) as refusal:
        to_resources(names)
    advice = str(refusal.value).partition(" pass ")[2].removesuffix(" to lock()")
    assert [resource.path for resource in to_resources(eval(advice, {"lessor": lessor}))] == paths
