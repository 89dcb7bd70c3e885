"""Pickled errors load in other releases, because a task queue's result backend keeps them."""

import io
import pickle
import pkgutil

import pytest

import lessor

from ..support.errors import example
from . import breaks, errors

PRIVATE_NAMES = {"lessor.core.errors._rebuild_error", "lessor.core.wire.results.ChainLink"}
"""The only private names in the pickles of errors, which therefore cannot move."""


class _NameCollector(pickle.Unpickler):
    def __init__(self, data):
        super().__init__(io.BytesIO(data))
        self.names = set()

    def find_class(self, module, name):
        self.names.add(f"{module}.{name}")
        return super().find_class(module, name)


def test_the_errors_of_the_last_release_load():
    for name, data in errors.read_record().items():
        with breaks.unless_listed(f"pickled error {name}"):
            error, kind = pickle.loads(data), pkgutil.resolve_name(name)
            assert type(error) is kind
            assert str(error)
            assert vars(error).items() <= vars(example(kind)).items()


def test_errors_are_pickled_under_their_public_names():
    for name, kind in errors.list_public_errors().items():
        collector = _NameCollector(pickle.dumps(example(kind)))
        collector.load()
        assert collector.names - PRIVATE_NAMES - {"lessor.Loss"} == {name}


def test_a_taken_port_raises_the_public_class():
    with lessor.embedded() as node, pytest.raises(lessor.LessorError) as taken:
        lessor.embedded(port=int(node.endpoints.rpartition(":")[2]))
    assert type(taken.value) is lessor.AddressInUse
