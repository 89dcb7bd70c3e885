"""The examples in the docstrings of `lessor.fencing` are correct."""

import doctest
from types import ModuleType

import pytest

import lessor.fencing
from lessor.fencing import gate, http


@pytest.mark.parametrize("module", [lessor.fencing, gate, http])
def test_the_docstring_examples_are_correct(module: ModuleType) -> None:
    outcome = doctest.testmod(module)
    assert outcome.attempted > 0
    assert outcome.failed == 0
