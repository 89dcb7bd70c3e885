"""Values behave like dataclasses, although their methods are generated on first use."""

import copy
import dataclasses
import inspect

import pytest

from lessor.core import value as values


def point_class(decorator):
    @decorator
    class Point:
        """A point."""

        x: int
        y: int = 2

    return Point


def test_a_value_has_the_methods_of_a_dataclass():
    point = point_class(values.frozen)
    assert list(inspect.signature(point).parameters) == ["x", "y"]
    assert point(1) == point(1, y=2) != point(1, 3)
    assert len({point(1), point(1), point(2)}) == 2
    assert repr(point(1)).endswith("Point(x=1, y=2)")
    with pytest.raises(dataclasses.FrozenInstanceError):
        point(1).x = 3


@pytest.mark.parametrize("use", [hash, repr, lambda one: one == type(one)(1), lambda one: one != type(one)(1)])
def test_an_interrupt_during_the_first_use_of_a_method_is_raised(use, monkeypatch):
    def interrupted(*_, **__):
        raise KeyboardInterrupt

    one = point_class(values.value)(1)
    monkeypatch.setattr(values, "dataclass", interrupted)
    with pytest.raises(KeyboardInterrupt):
        use(one)


@pytest.mark.parametrize("decorator", [values.value, values.frozen])
@pytest.mark.parametrize(
    ("use", "expected"),
    [
        (dataclasses.is_dataclass, True),
        (dataclasses.asdict, {"x": 1, "y": 2}),
        (lambda one: dataclasses.replace(one, x=5).x, 5),
        (lambda one: copy.deepcopy(one).y, 2),
        (lambda one: one.__match_args__, ("x", "y")),
        (lambda one: hasattr(one, "__dict__"), False),
    ],
)
def test_any_use_of_a_dataclass_may_be_the_first(decorator, use, expected):
    assert use(point_class(decorator)(1)) == expected


def test_a_frozen_value_can_be_extended_as_a_dataclass():
    @dataclasses.dataclass(frozen=True)
    class Point3D(point_class(values.frozen)):
        z: int = 3

    assert dataclasses.astuple(Point3D(1)) == (1, 2, 3)
    with pytest.raises(dataclasses.FrozenInstanceError):
        del Point3D(1).x
