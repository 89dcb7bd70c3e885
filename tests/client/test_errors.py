"""Errors keep their type, text and attributes when pickled or copied, for example by a process pool."""

import copy
import pickle
from collections.abc import Callable, Iterator

import pytest

import lessor
import lessor.fencing
from lessor.core.errors import LessorError
from lessor.core.paxos import entry_failure  # noqa: F401 - its error is listed whichever tests ran before

from ..support.errors import example
from ..support.tiers import mostly_deep, mostly_slow


def all_errors(kind: type[LessorError] = LessorError) -> Iterator[type[LessorError]]:
    yield kind
    for narrower in kind.__subclasses__():
        yield from all_errors(narrower)


def public_errors() -> list[type[LessorError]]:
    for name in [*lessor.__all__, *lessor.fencing.__all__]:
        getattr(lessor, name, None)  # lazily imported on first access
        getattr(lessor.fencing, name, None)
    kinds = [kind for kind in dict.fromkeys(all_errors()) if kind.__module__.partition(".")[0] == "lessor"]
    return [kind for kind in kinds if not kind.__module__.startswith("lessor.web.")]  # those only become responses


@pytest.mark.parametrize(
    "again", mostly_deep(mostly_slow([lambda error: pickle.loads(pickle.dumps(error)), copy.copy, copy.deepcopy]))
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
