"""Every name of every release still exists."""

import pytest

from . import names


@pytest.mark.parametrize(
    ("kinds", "list_names"),
    [
        (("name", "argument"), names.list_python_names),
        (("command", "option", "variable"), names.list_cli_names),
        (("json", "route", "metric"), names.list_service_names),
    ],
    ids=["Python", "CLI", "service"],
)
def test_no_released_name_is_gone(kinds, list_names):
    released = {line for line in names.read_record() if line.startswith(kinds)}
    assert released
    assert sorted(released - set(list_names())) == [], "released programs use these, so restore them"
