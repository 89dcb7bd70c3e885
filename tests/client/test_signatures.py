"""Callbacks, decorated functions and name functions with unusual signatures."""

import warnings

import pytest

from lessor.client.errors import BadRequest
from lessor.client.shared.decorators.functions import check_callback, check_placeholders
from lessor.client.shared.decorators.name_function import NameFunction


def withdraw(account, amount):
    pass


def test_a_builtin_without_a_signature_is_accepted():
    check_callback(max, allow_async=False)
    with warnings.catch_warnings(action="error"):
        check_placeholders(max, [("{default}",)])
    assert NameFunction(lambda *args: args, max)((1, 2), {}) == (1, 2)


def test_a_name_function_may_take_its_arguments_by_keyword_only():
    assert NameFunction(lambda *, account: account, withdraw)(("ann", 5), {}) == "ann"


def test_a_call_that_does_not_fit_the_function_gets_no_name_from_its_positions():
    with pytest.raises(BadRequest, match="account"):
        NameFunction(lambda account: account, withdraw)((5,), {})
