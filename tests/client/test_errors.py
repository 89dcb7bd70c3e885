"""Errors keep their type, text and attributes when pickled or copied, for example by a process pool."""

import copy
import inspect
import pickle
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import lessor
import lessor.fencing
from lessor.core.errors import LessorError
from lessor.core.paxos import entry_failure  # noqa: F401 - its error is listed whichever tests ran before
from lessor.core.wire.commands import Command, Ping
from lessor.core.wire.results import ChainLink

from ..support.tiers import mostly_slow


def all_errors(kind: type[LessorError] = LessorError) -> Iterator[type[LessorError]]:
    yield kind
    for narrower in kind.__subclasses__():
        yield from all_errors(narrower)


def public_errors() -> list[type[LessorError]]:
    for name in [*lessor.__all__, *lessor.fencing.__all__]:
        getattr(lessor, name, None)  # lazily imported on first access
        getattr(lessor.fencing, name, None)
    kinds = [kind for kind in dict.fromkeys(all_errors()) if kind.__module__.startswith("lessor.")]
    return [kind for kind in kinds if not kind.__module__.startswith("lessor.web.")]  # those only become responses


SAMPLES: dict[str, Any] = {
    "str": "some text",
    "int": 7,
    "bool": True,
    "float": 1.5,
    "Exception": KeyError("x"),
    "command": Command(1, 0, 0, 0, Ping(())),
    "retry_after": 1.5,
    "loss": lessor.Loss.BROKEN,
    "circle": (ChainLink("h", "default", ("x",), 1),),
}


def example(kind: type[LessorError]) -> LessorError:
    """Create an error of this type with a sample value for each argument."""
    try:
        arguments = inspect.signature(kind).parameters.values()
    except ValueError:  # no signature: an exception's own constructor
        return kind("some text")
    positional, named = [], {}
    for one in arguments:
        if one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD):
            continue
        of_type = getattr(one.annotation, "__name__", str(one.annotation))
        value = SAMPLES.get(one.name, SAMPLES.get(of_type))
        assert value is not None, f"a sample for {one}"
        if one.kind is one.KEYWORD_ONLY:
            named[one.name] = value
        else:
            positional.append(value)
    return kind(*positional, **named) if positional or named else kind("some text")


@pytest.mark.parametrize(
    "again", mostly_slow([lambda error: pickle.loads(pickle.dumps(error)), copy.copy, copy.deepcopy])
)
@pytest.mark.parametrize("kind", mostly_slow(public_errors()), ids=lambda kind: kind.__name__)
def test_errors_survive_pickling_and_copying(
    kind: type[LessorError], again: Callable[[LessorError], LessorError]
) -> None:
    error = example(kind)
    error.add_note("in the nightly report")
    found = again(error)
    assert type(found) is type(error)
    assert str(found) == str(error)
    assert (found.args, found.indefinite, vars(found)) == (error.args, error.indefinite, vars(error))
    assert found is not error
