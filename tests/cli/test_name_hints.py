"""Commands warn about a name copied from `lessor ls` that is shortened, or that needs `--path`."""

import pytest

import lessor

from ..support.tiers import mostly_slow
from .commands import Run, run_process

pytestmark = pytest.mark.shared_node

HINT = "is treated as a plain name; pass --path if you mean the path '/users/42', which is in use"


@pytest.mark.slow
@pytest.mark.parametrize(
    "command", mostly_slow(["show", "break --yes --reason test", "semaphore show", "register get"])
)
def test_commands_suggest_path_while_the_path_is_in_use(
    command: str, service: str, client: lessor.Client, run: Run
) -> None:
    arguments = (*command.split(), "--endpoints", service)
    assert "--path" not in run(*arguments, "/users/42").err
    with client.lock(("users", "42"), ttl=600):
        assert f"'/users/42' {HINT}" in run(*arguments, "/users/42").err
        assert f"'users/42' {HINT}" in run(*arguments, "users/42").err
        assert "--path" not in run(*arguments, "users//42").err


@pytest.mark.parametrize("window", [{"per": 600}, {"every": "month"}], ids=["sliding", "quota"])
def test_a_used_rate_limit_counts_as_a_use(window, service: str, client: lessor.Client, run: Run) -> None:
    with client.rate_limit(("users", "42"), 5, **window):
        pass
    assert HINT in run("show", "users/42", "--endpoints", service).err


def test_a_lease_above_the_path_counts_as_a_use(service: str, client: lessor.Client, run: Run) -> None:
    with client.lock("users", ttl=600):
        assert HINT in run("show", "users/42", "--endpoints", service).err
        assert HINT not in run("show", "--path", "users/42", "--endpoints", service).err


@pytest.mark.slow
def test_lock_warns_even_with_quiet_and_still_runs_the_command(service: str, client: lessor.Client) -> None:
    with client.lock(("users", "42"), ttl=600):
        result = run_process("lock", "/users/42", "-q", "--endpoints", service, "--", "echo", "ran")
    assert (result.code, result.out, result.err) == (0, "ran\n", f"lessor lock: '/users/42' {HINT}\n")


@pytest.mark.deep
def test_lock_does_not_warn_about_its_own_lease(service: str) -> None:
    result = run_process("lock", "users", "users/42", "--endpoints", service, "--", "true")
    assert (result.code, result.err) == (0, "")


@pytest.mark.slow
def test_a_shortened_name_is_pointed_out_unless_it_is_in_use(service: str, client: lessor.Client, run: Run) -> None:
    hint, arguments = "a name that a table has shortened", ("/jobs/ba…rted", "--path", "--endpoints", service)
    assert hint in run("show", *arguments).err
    assert hint in run("break", *arguments, "--reason", "test", "--yes").err
    assert hint in run_process("lock", *arguments, "--", "true").err
    with client.lock(("jobs", "ba…rted"), ttl=600):
        assert run("show", *arguments).err == ""
