"""`lessor hold`: holds until a signal, releases at once, and reports a lost lease."""

import json
import signal
from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes

from ..support.platforms import needs_linux
from ..support.tiers import mostly_slow
from .commands import DEAD_ENDPOINT, Run, finish, lessor_process, read_until, run_process

pytestmark = pytest.mark.shared_node


def hold(service: str, *args: str) -> tuple[str, ...]:
    """Return `lessor hold` arguments with a TTL long enough for a busy machine."""
    return ("hold", *args, "--endpoints", service, "--ttl", "600")


@pytest.mark.parametrize("signum", mostly_slow([signal.SIGINT, signal.SIGTERM, signal.SIGHUP]))
def test_hold_prints_its_token_and_releases_on_a_signal(
    signum: signal.Signals, service: str, client: lessor.Client
) -> None:
    process = lessor_process(*hold(service, "x", "--holder", "me"))
    assert process.stdout is not None
    line = process.stdout.readline()
    (view,) = client.describe("x")
    assert view.holder == "me"
    assert line.startswith(f"holding 'x' with token {view.token}; deadline: 2")
    assert line.endswith(", extended by each renewal\n")
    process.send_signal(signum)
    result = finish(process)
    assert (result.code, result.out, result.err) == (exit_codes.OK, "released 'x'\n", "")
    assert client.describe("x") == []


@pytest.mark.slow
def test_hold_prints_json_lines_for_programs(service: str, client: lessor.Client) -> None:
    process = lessor_process(*hold(service, "left", "users/42", "--path", "--json"))
    assert process.stdout is not None
    granted = json.loads(process.stdout.readline())
    assert client.validate(granted["token"]) is not None
    assert (granted["kind"], granted["name"], granted["others"]) == ("granted", "left", [["users", "42"]])
    assert 0 < granted["expires_in"] < granted["ttl"] == 600
    assert granted["deadline"].endswith("+00:00")
    process.terminate()
    ended = finish(process).json
    assert (ended["kind"], ended["token"], ended["deadline"]) == ("released", granted["token"], None)


@pytest.mark.slow
def test_hold_reports_a_lost_lease(service: str, client: lessor.Client) -> None:
    """P8: the holder must be notified of the loss."""
    process = lessor_process(*hold(service, "x", "--json"))
    assert process.stdout is not None
    token = json.loads(process.stdout.readline())["token"]
    client.break_lease(token, "host h7 is gone")
    result = finish(process)
    assert result.code == exit_codes.LEASE_LOST
    expected = "lessor hold: the lease on 'x' was lost: an operator broke it: host h7 is gone\n"
    assert result.err == expected
    assert (result.json["kind"], result.json["why"]) == ("lost", "an operator broke it: host h7 is gone")


@pytest.mark.slow
def test_hold_ends_after_max_hold(service: str) -> None:
    result = run_process(*hold(service, "x", "--max-hold", "1s"))
    assert result.code == exit_codes.LEASE_LOST
    assert "extended" not in result.out
    assert "it reached its maximum hold time (max_hold)" in result.err


@needs_linux("/dev/full")
@pytest.mark.slow
def test_hold_releases_if_its_output_cannot_be_written(service: str, client: lessor.Client) -> None:
    with Path("/dev/full").open("w") as full:
        result = run_process(*hold(service, "x"), stdout=full)
    assert result.code == exit_codes.OUTPUT_ERROR
    assert client.describe("x") == []


@pytest.mark.progress_messages
@pytest.mark.deep
def test_hold_waits_its_turn_and_a_signal_ends_the_wait(service: str, client: lessor.Client) -> None:
    with client.lock("x") as lease:
        result = run_process(*hold(service, "x", "--timeout", "0"))
        assert (result.code, result.out) == (exit_codes.NOT_ACQUIRED, "")
        assert "lessor hold: 'x' is not free: held by tester for" in result.err
        assert f"(token {lease.token})" in result.err
        process = lessor_process(*hold(service, "x"))
        read_until(process, "lessor hold: waiting for 'x': held by tester")
        process.terminate()
        assert finish(process).code == exit_codes.SIGNALLED + signal.SIGTERM
        assert len(client.describe("x")) == 1


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ((), "missing NAME (put names starting with a dash after --: lessor hold -- -NAME)"),
        (("x", "--", "true"), "only a NAME can follow --, not options; only `lessor lock` runs a command"),
        (("x", "--read", "--count", "2"), "--read cannot be used with --count"),
        (("x", "--grace", "2"), "unknown argument --grace"),
        (("x", "--ttl", "1ms"), "ttl"),
    ],
)
def test_wrong_arguments_of_hold_are_refused(arguments: tuple[str, ...], expected: str, run: Run) -> None:
    result = run("hold", *arguments, *(() if "--" in arguments else ("--endpoints", DEAD_ENDPOINT)))
    assert (result.code, result.out) == (exit_codes.USAGE, "")
    assert expected in result.err


@pytest.mark.slow
def test_names_that_start_with_a_dash_can_be_held(service: str, client: lessor.Client) -> None:
    process = lessor_process("hold", "--endpoints", service, "--", "-x", "-y")
    assert process.stdout is not None
    assert process.stdout.readline().startswith("holding --path '/-x', --path '/-y' with token ")
    assert len(client.describe("-y")) == 1
    process.terminate()
    assert finish(process).code == exit_codes.OK
