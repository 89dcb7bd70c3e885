"""`lessor serve --dev`."""

import re
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.cli.app import build_parser
from lessor.cli.commands import serve_single
from lessor.core.endpoints import DEFAULT_ENDPOINTS, parse
from lessor.storage.token_floor import TokenFloor, floor_path
from lessor.transport.ports import reserve_base_port

from .commands import Run, finish, lessor_process, run_process


@contextmanager
def serving(endpoint: str, *options: str) -> Iterator[str]:
    """Run a development node during the block, and yield the instructions that it prints."""
    process = lessor_process("serve", "--dev", "--port", str(parse(endpoint)[1]), *options)
    try:
        assert process.stdout is not None
        instructions = ""
        while "LESSOR_ENDPOINTS" not in instructions:
            line = process.stdout.readline()
            assert line, "the node exited"
            instructions += line
        yield instructions
    finally:
        process.terminate()
        result = finish(process)
    assert result.code == exit_codes.OK


def test_a_development_node_says_how_to_connect_and_cleans_up(endpoint: str) -> None:
    with serving(endpoint) as instructions:
        assert "Do not use this mode in production" in instructions
        assert f'lessor.connect("{endpoint}")' in instructions
        (data,) = re.findall(r"Data: +(.+) \(deleted on exit", instructions)
        assert Path(data).is_dir()
        with lessor.connect(endpoint.removeprefix("tcp://")) as client, client.lock("x", ttl="1m30s") as lease:
            assert lease.held
        (url,) = re.findall(r"URL: +(lessor://\S+)", instructions)
        with lessor.connect(f"{url}/shop") as client, client.lock("x") as lease:
            assert lease.namespace == "shop"
    assert not Path(data).exists()


@pytest.mark.deep
def test_a_development_node_keeps_the_directory_that_it_is_given(endpoint: str, tmp_path: Path) -> None:
    tokens = []
    for _ in range(2):
        with serving(endpoint, "--data", str(tmp_path)) as instructions, lessor.connect(endpoint) as client:
            assert f"{tmp_path}\n" in instructions
            tokens.append(client.acquire("x").token)
    assert tokens[0] < tokens[1]


@pytest.mark.deep
def test_a_port_that_is_taken_is_reported_with_the_fix(endpoint: str) -> None:
    with socket.create_server(parse(endpoint)):
        result = run_process("serve", "--dev", "--port", str(parse(endpoint)[1]))
    assert (result.code, result.out) == (exit_codes.FAILED, "")
    assert f"cannot listen on {endpoint}" in result.err
    assert "lessor serve --dev --port" in result.err


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--dev --cluster 1=127.0.0.1", "--cluster cannot be used with --dev"),
        ("--dev --node-id 2", "--node-id cannot be used with --dev"),
        ("--dev --join", "--join cannot be used with --dev"),
        ("--dev --bind 0.0.0.0", "listens only on 127.0.0.1"),
        ("--dev --http-host 0.0.0.0", "listens only on 127.0.0.1"),
        ("--dev --keys keys", "--keys cannot be used with --dev"),
        ("--dev --store postgresql://127.0.0.1/lessor", "unless --data is set"),
        ("--dev --port 0", "--port: the port of an endpoint must be between 1 and"),
        ("--node-id 1 --cluster 1=127.0.0.1 --data data --port 7421", "--port cannot be used with --cluster"),
        ("--port 7421", "lessor serve: missing --data"),
        ("", "--data (or LESSOR_DATA); or pass --dev\n"),
        ("--node-id 1", "--data (or LESSOR_DATA)\n"),
    ],
)
def test_conflicting_or_missing_options_are_rejected(options: str, message: str, run: Run) -> None:
    result = run("serve", *options.split())
    assert result.code == exit_codes.USAGE
    assert message in result.err


def test_a_development_node_listens_where_clients_connect_by_default() -> None:
    options = build_parser("serve").parse_args(["serve", "--dev"])
    options.parser.resolve_options(options)
    with serve_single.configure(options):
        assert options.cluster == {1: DEFAULT_ENDPOINTS}


def test_the_settings_of_a_production_node_are_not_ignored(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LESSOR_CLUSTER", "1=127.0.0.1")
    assert "(--cluster is set by environment variable LESSOR_CLUSTER)" in run("serve", "--dev").err


@pytest.mark.deep
def test_tokens_continue_after_a_crash_and_after_a_restart(
    endpoint: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("TMPDIR", str(tmp_path))  # a killed node leaves its data behind

    def take_token() -> int:
        with lessor.connect(endpoint) as client:
            return client.acquire("x").token

    process = lessor_process("serve", "--dev", "--port", str(parse(endpoint)[1]))
    try:
        tokens = [take_token()]
    finally:
        process.kill()
        finish(process)
    for _ in range(2):
        with serving(endpoint):
            tokens.append(take_token())
    assert tokens == [1, 2, 3]  # a jump could lock a production cluster out of its database


@pytest.mark.deep
def test_a_node_that_joins_agrees_on_the_tokens(endpoint, tmp_path, monkeypatch):  # P1, P5
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    TokenFloor.load(floor_path("dev-token")).record(500)
    with serving(endpoint), reserve_base_port() as port:
        cluster = {1: endpoint, 2: f"tcp://127.0.0.1:{port}"}
        with (
            lessor.embedded(tmp_path / "2", node_id=2, cluster=cluster, join=True),
            lessor.connect(endpoint, session_timeout=120) as client,
        ):
            client.acquire("x").release()
            assert client.acquire("x").token == 502
            for command in (["member", "add", "2", cluster[2]], ["leader", "transfer"]):
                result = run_process(*command, "--endpoints", endpoint)
                assert result.code == exit_codes.OK, result.err
            assert [lease.token for lease in client.leases()] == [502]
            assert client.acquire("y").token == 503
