"""Every name of the last release still exists."""

import pytest

from . import breaks, names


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
    gone, listed = released - set(list_names()), set(filter(breaks.is_listed, released))
    assert sorted(gone - listed) == [], "programs use these, so restore them, or list them in breaks.toml"
    assert sorted(listed - gone) == [], "these still exist, so breaks.toml must not match them"
