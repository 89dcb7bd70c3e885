"""`lessor hold`: holds until a signal, releases at once, and reports a lost lease."""

import json
import signal
from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes

from ..support.progress import without_progress
from .commands import NOBODY, Run, finish, lessor_process, read_until, run_process

pytestmark = pytest.mark.system


def hold(service: str, *words: str) -> tuple[str, ...]:
    """Return the arguments of `lessor hold`, with a ttl that does not end on a busy machine."""
    return ("hold", *words, "--endpoints", service, "--ttl", "600")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_hold_prints_its_token_and_releases_at_a_signal(
    number: signal.Signals, service: str, client: lessor.Client
) -> None:
    process = lessor_process(*hold(service, "x", "--holder", "me"))
    assert process.stdout is not None
    line = process.stdout.readline()
    (view,) = client.describe("x")
    assert view.holder == "me"
    assert line.startswith(f"holding 'x' with token {view.token}; deadline: 2")
    assert line.endswith(", extended by each renewal\n")
    process.send_signal(number)
    done = finish(process)
    assert (done.code, done.out, without_progress(done.err)) == (exit_codes.OK, "released 'x'\n", "")
    assert client.describe("x") == []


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


def test_hold_reports_a_lost_lease(service: str, client: lessor.Client) -> None:
    """P8: whoever relies on the lease must hear of the loss."""
    process = lessor_process(*hold(service, "x", "--json"))
    assert process.stdout is not None
    token = json.loads(process.stdout.readline())["token"]
    client.break_lease(token, "host h7 is gone")
    done = finish(process)
    assert done.code == exit_codes.LEASE_LOST
    told = "lessor hold: the lease on 'x' is lost: an operator broke it: host h7 is gone\n"
    assert without_progress(done.err) == told
    assert (done.json["kind"], done.json["why"]) == ("lost", "an operator broke it: host h7 is gone")


def test_hold_ends_after_max_hold(service: str) -> None:
    done = run_process(*hold(service, "x", "--max-hold", "1s"))
    assert done.code == exit_codes.LEASE_LOST
    assert "extended" not in done.out
    assert "it was held for as long as it may be held (max_hold)" in done.err


def test_hold_releases_if_its_output_cannot_be_written(service: str, client: lessor.Client) -> None:
    with Path("/dev/full").open("w") as full:
        done = run_process(*hold(service, "x"), stdout=full)
    assert done.code == exit_codes.NOT_WRITTEN
    assert client.describe("x") == []


def test_hold_waits_its_turn_and_a_signal_ends_the_wait(service: str, client: lessor.Client) -> None:
    with client.lock("x") as lease:
        done = run_process(*hold(service, "x", "--timeout", "0"))
        assert (done.code, done.out) == (exit_codes.NOT_ACQUIRED, "")
        assert "lessor hold: 'x' is not free: held by tester for" in done.err
        assert f"(token {lease.token})" in done.err
        process = lessor_process(*hold(service, "x"))
        read_until(process, "lessor hold: waiting for 'x': held by tester")
        process.terminate()
        assert finish(process).code == exit_codes.SIGNALLED + signal.SIGTERM
        assert len(client.describe("x")) == 1


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        ((), "missing NAME (put names starting with a dash after --: lessor hold -- -NAME)"),
        (("x", "--", "true"), "only a NAME can follow --, no options; only `lessor lock` runs a command"),
        (("x", "--read", "--count", "2"), "--read cannot be used with --count"),
        (("x", "--grace", "2"), "unknown argument --grace"),
        (("x", "--ttl", "1ms"), "ttl"),
    ],
)
def test_wrong_arguments_of_hold_are_refused(arguments: tuple[str, ...], words: str, run: Run) -> None:
    done = run("hold", *arguments, *(() if "--" in arguments else ("--endpoints", NOBODY)))
    assert (done.code, done.out) == (exit_codes.USAGE, "")
    assert words in done.err


def test_names_that_start_with_a_dash_can_be_held(service: str, client: lessor.Client) -> None:
    process = lessor_process("hold", "--endpoints", service, "--", "-x", "-y")
    assert process.stdout is not None
    assert process.stdout.readline().startswith("holding '-x', '-y' with token ")
    assert len(client.describe("-y")) == 1
    process.terminate()
    assert finish(process).code == exit_codes.OK
