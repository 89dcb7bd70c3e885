"""`lessor break`: ends exactly the named lease, with a reason, and only after a confirmation."""

import io
import sys
import threading

import pytest

import lessor
from lessor.cli import exit_codes, output
from lessor.client.resources import read
from lessor.client.states import Loss

from ..support.waiting import until
from .commands import Run

pytestmark = pytest.mark.shared_node


@pytest.fixture
def terminal_input(monkeypatch: pytest.MonkeyPatch) -> io.StringIO:
    """The command's simulated terminal input."""
    stream = io.StringIO()
    monkeypatch.setattr(sys, "stdin", stream)
    monkeypatch.setattr(output, "is_interactive", lambda: True)
    return stream


@pytest.mark.own_node
def test_break_by_name_ends_the_lease_and_the_holder_learns_why(service: str, client: lessor.Client, run: Run) -> None:
    lease = client.acquire("x", ttl=60)
    result = run("break", "x", "--reason", "host h7 is gone", "--yes", "--endpoints", service)
    assert result.code == exit_codes.OK
    assert f"broken: lease on 'x' in namespace 'default' (tester, token {lease.token})" in result.out
    until(lambda: lease.loss is Loss.BROKEN, "the holder to notice")
    assert "host h7 is gone" in lease.lost_reason


def test_break_by_token_works_across_namespaces(service: str, run: Run) -> None:
    with lessor.connect(service, "elsewhere", holder="eve") as eve:
        lease = eve.acquire("x", ttl=60)
        result = run("break", "--token", str(lease.token), "--reason", "r", "--yes", "--json", "--endpoints", service)
        assert result.json == {
            "name": "x",
            "path": ["x"],
            "namespace": "elsewhere",
            "holder": "eve",
            "token": lease.token,
            "reason": "r",
        }
        assert eve.validate(lease.token) is None


@pytest.mark.slow
@pytest.mark.own_node
def test_break_of_a_name_with_several_holders_lists_their_tokens(service: str, client: lessor.Client, run: Run) -> None:
    first, second = client.acquire(read("shared")), client.acquire(read("shared"))
    result = run("break", "shared", "--reason", "r", "--yes", "--endpoints", service)
    assert result.code == exit_codes.FAILED
    assert "'shared' in namespace 'default' has 2 holders; select one with --token:" in result.err
    for lease in (first, second):
        assert f"--token {lease.token} " in result.err
        assert client.validate(lease.token) is not None
        lease.release()


@pytest.mark.slow
@pytest.mark.own_node
def test_break_does_not_end_a_lease_on_a_path_below(service: str, client: lessor.Client, run: Run) -> None:
    with client.lock(("top", "part")) as lease:
        result = run("break", "top", "--reason", "r", "--yes", "--endpoints", service)
        assert result.code == exit_codes.FAILED
        assert "nobody holds 'top' in namespace 'default' itself; select an overlapping lease" in result.err
        assert f"--token {lease.token} " in result.err
        assert "on --path '/top/part'" in result.err


def test_break_of_a_free_name_or_an_old_token_fails(service: str, client: lessor.Client, run: Run) -> None:
    """P6: a stale token cannot affect a later holder."""
    old = client.acquire("y")
    old.release()
    with client.lock("y") as lease:
        result = run("break", "--token", str(old.token), "--reason", "r", "--yes", "--endpoints", service)
        assert result.code == exit_codes.FAILED
        assert f"no lease with token {old.token} is held" in result.err
        assert client.validate(lease.token) is not None
    result = run("break", "y", "--reason", "r", "--yes", "--endpoints", service)
    assert (result.code, result.out) == (exit_codes.FAILED, "")
    assert "nobody holds 'y'" in result.err


@pytest.mark.slow
@pytest.mark.parametrize(("typed", "broken"), [("y\n", True), ("n\n", False), ("\n", False), ("", False)])
def test_break_asks_for_a_confirmation_on_a_terminal(
    typed: str, service: str, client: lessor.Client, run: Run, terminal_input: io.StringIO, *, broken: bool
) -> None:
    lease = client.acquire("asked", ttl=60)
    terminal_input.write(typed)
    terminal_input.seek(0)
    result = run("break", "asked", "--reason", "r", "--endpoints", service)
    assert f"lease on 'asked' in namespace '{client.namespace}' (tester, token {lease.token})" in result.err
    assert "An unreachable holder keeps working until then. Break the lease? [y/N]" in result.err
    assert result.code == (exit_codes.OK if broken else exit_codes.FAILED)
    assert (client.validate(lease.token) is None) == broken
    lease.release()


def test_break_without_a_terminal_needs_yes(service: str, client: lessor.Client, run: Run) -> None:
    with client.lock("unasked") as lease:
        for selector in (("unasked",), ("--token", str(lease.token))):
            result = run("break", *selector, "--reason", "r", "--endpoints", service)
            assert result.code == exit_codes.USAGE
            assert "pass --yes to proceed" in result.err
        assert client.validate(lease.token) is not None


@pytest.mark.slow
def test_break_prints_the_next_holder(service: str, client: lessor.Client, run: Run) -> None:
    lease = client.acquire("passed", ttl=60)
    with lessor.connect(service, holder="next") as other:
        leases: list[lessor.Lease] = []
        thread = threading.Thread(target=lambda: leases.append(other.acquire("passed", ttl=60)))
        thread.start()
        until(lambda: len(client.describe("passed")) == 2, "the waiter to be queued")
        result = run("break", "passed", "--reason", "r", "--yes", "--endpoints", service)
        thread.join(60)
        assert f"now held by next, token {leases[0].token}" in result.out
    assert not lease.held
