"""`lessor web` as a process: its settings, its end, and its error messages."""

import http.client
import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from websockets.sync.client import ClientConnection, connect

import lessor
from lessor.cli import exit_codes
from lessor.cli.commands.web import exposure

from ..cli.commands import Done, finish, lessor_process, read_until, run_main
from ..support.progress import without_progress
from ..support.sockets import HOST, free_port

pytestmark = pytest.mark.system

ASK = '{"action": "lock", "resources": [{"type": "write", "path": ["x"]}]}'


@contextmanager
def running(service: str, *arguments: str) -> "Iterator[tuple[subprocess.Popen[str], str]]":
    process = lessor_process("web", "--endpoints", service, *arguments)
    try:
        address = read_until(process, "listening at").rpartition("http://")[2].strip()
        yield process, address
    finally:
        process.kill()
        finish(process)


def take(client: ClientConnection) -> int:
    """Ask for the lock, and return its token. If the grant takes long, an answer without a token comes first."""
    client.send(ASK)
    told = json.loads(client.recv(timeout=60))
    if told["state"] == "enqueued":
        told = json.loads(client.recv(timeout=60))
    return int(told["token"])


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_ends_the_server_quietly_and_its_locks_stay(service: str, number: int) -> None:
    with running(service, "--port", "0") as (process, address), connect(f"ws://{address}/v1?namespace=ended") as client:
        token = take(client)
        process.send_signal(number)
        done = finish(process)
        assert (done.code, done.out, without_progress(done.err)) == (exit_codes.OK, "", "")
    with lessor.connect(service, "ended") as operator:
        assert [lease.token for lease in operator.describe("x")] == [token]
        operator.release(token)


def test_a_lock_outlives_a_killed_process_for_its_abandon_timeout(service: str) -> None:
    with (
        running(service, "--port", "0", "--default-abandon-timeout", "20000") as (process, address),
        connect(f"ws://{address}/v1?namespace=killed") as client,
    ):
        token = take(client)
        process.kill()
        process.wait()
    with lessor.connect(service, "killed") as operator:
        (left,) = operator.describe("x")
        assert left.ttl >= 30
        operator.release(token)


def test_the_settings_of_locktopus_are_read_and_flags_override_them(
    service: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    port = free_port()
    monkeypatch.setenv("LOCKTOPUS_PORT", "1")
    monkeypatch.setenv("LOCKTOPUS_HOST", HOST)
    monkeypatch.setenv("LOCKTOPUS_LOG_CLIENTS", "y")
    monkeypatch.setenv("LOCKTOPUS_LOG_LOCKS", "no")
    monkeypatch.setenv("LOCKTOPUS_STATS_INTERVAL", "1")
    with running(service, "-p", str(port), "--log-locks", "true") as (process, address):
        assert address == f"{HOST}:{port}"
        with connect(f"ws://{address}/v1?namespace=logged") as client:
            take(client)
            told = read_until(process, "namespace 'logged': 1 held, 0 waiting")
            client.send('{"action": "release"}')
            client.recv(timeout=60)
    assert "is connected to namespace 'logged'" in told
    assert "is acquired: 'x'" in told


@pytest.mark.parametrize(
    ("arguments", "variable", "why"),
    [
        (("--port", "65536"), "", "argument -p/--port: must be between 0 and 65535, got '65536'"),
        (("--log-locks", "maybe"), "", "argument --log-locks: must be yes or no, got 'maybe'"),
        ((), "first", "environment variable LOCKTOPUS_PORT: must be"),
        (("--origin", "locks"), "", "an origin is like https://locks.example.com, not 'locks'"),
    ],
)
def test_invalid_settings_are_refused_by_name(
    arguments: tuple[str, ...],
    variable: str,
    why: str,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setenv("LOCKTOPUS_PORT", variable)
    done = run_main(capfd, "web", *arguments)
    assert done.code == exit_codes.USAGE
    assert done.err.startswith(f"lessor web: {why}")


def test_the_access_token_is_read_from_a_file_of_its_owner(service: str, tmp_path: Path) -> None:
    file = tmp_path / "web.token"
    file.write_text("t0ken-of-the-tests\n")
    file.chmod(0o600)
    with (
        running(service, "--port", "0", "--access-token-file", str(file)) as (_, address),
        closing(http.client.HTTPConnection(address, timeout=60)) as client,
    ):
        for headers, status in (({}, 401), ({"Authorization": "Bearer t0ken-of-the-tests"}, 200)):
            client.request("GET", "/api/leases", headers=headers)
            answer = client.getresponse()
            answer.read()
            assert answer.status == status


@pytest.mark.parametrize("address", ["0.0.0.0", "::", "192.0.2.7", "2001:db8::7"])
def test_an_address_that_others_reach_needs_a_token(address: str) -> None:
    assert "give --access-token-file or LESSOR_ACCESS_TOKEN" in exposure(address, None)
    assert exposure(address, "t0ken-of-the-tests") == exposure("127.0.0.1", None) == exposure("::1", None) == ""


def test_a_port_in_use_is_reported(service: str) -> None:
    with running(service, "--port", "0") as (_, address):
        port = address.rpartition(":")[2]
        done = finish(lessor_process("web", "--endpoints", service, "--port", port))
    assert done == Done(exit_codes.FAILED, "", done.err)
    assert f"cannot listen at 127.0.0.1 port {port}: Address already in use; choose another" in done.err


@pytest.mark.parametrize("missing", ["starlette", "uvicorn", "websockets"])
def test_missing_packages_are_reported_with_the_command_to_install_them(missing: str) -> None:
    program = "import sys; sys.modules[sys.argv.pop(1)] = None; from lessor.cli.main import main; sys.exit(main())"
    done = subprocess.run([sys.executable, "-c", program, missing, "web"], capture_output=True, text=True, check=False)
    assert done.returncode == exit_codes.USAGE
    assert done.stderr == f'lessor web: {missing} is not installed; run: pip install "lessor[web]"\n'


def test_open_event_streams_do_not_delay_the_end_of_the_server(service: str) -> None:
    with (
        running(service, "--port", "0") as (process, address),
        closing(http.client.HTTPConnection(address, timeout=60)) as reader,
    ):
        reader.request("GET", "/api/events")
        answer = reader.getresponse()
        assert answer.readline() == b": watching\n"
        assert answer.readline().startswith(b"id: ")
        process.send_signal(signal.SIGTERM)
        assert answer.read() == b"\n"
        done = finish(process)
        assert (done.code, done.out, without_progress(done.err)) == (exit_codes.OK, "", "")
