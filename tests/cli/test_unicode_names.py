"""Commands accept any name, escape its invisible characters for people, and keep it exact in JSON."""

import logging
import sys
from unittest import mock

import pytest

import lessor
from lessor.actors.learner import FeedRef
from lessor.cli import exit_codes
from lessor.core.wire.events import Event
from lessor.core.wire.messages import Events

from ..support.names import ESCAPED_NAME, UNICODE_NAME
from ..support.nodes import running_node
from ..support.tiers import mostly_slow
from ..support.waiting import until
from .commands import finish, lessor_process, read_until

pytestmark = pytest.mark.shared_node

SHELL_NAME = f"$'{repr(UNICODE_NAME.encode())[2:-1]}'"
"""A message spells the name's bytes for the shell, whereas a listing uses Python's escapes."""


def assert_escaped(text):
    assert ESCAPED_NAME in text or SHELL_NAME in text
    assert text.replace("\n", "").isprintable()


@pytest.mark.parametrize(
    "command",
    mostly_slow(
        pytest.param(command)
        for command in [
            ("ls",),
            ("ls", "--search", UNICODE_NAME),
            ("show", UNICODE_NAME),
            ("show", "--path", "/"),
            ("pins",),
            ("pin", UNICODE_NAME, "other"),
            ("register", "ls"),
            ("semaphores",),
            ("break", UNICODE_NAME, "--yes", "--reason", "stuck"),
            ("lock", UNICODE_NAME, "--timeout", "0", "--", "true"),
        ]
    ),
    ids=lambda command: command[0],
)
def test_output_is_escaped_once(service, client, run, monkeypatch, command):
    monkeypatch.setenv("LESSOR_ENDPOINTS", service)
    client.write_register(UNICODE_NAME, b"value", client.acquire(UNICODE_NAME, ttl=600).token)
    client.pin(UNICODE_NAME, "entity")
    client.create_semaphore(("pools", UNICODE_NAME), 1)
    result = run(*command)
    assert result.code != exit_codes.USAGE, result.err
    assert_escaped(result.out + result.err)


def test_json_is_exact(service, client, run):
    with client.lock(UNICODE_NAME):
        assert run("show", UNICODE_NAME, "--endpoints", service, "--json").json["path"] == [UNICODE_NAME]


@pytest.mark.slow
@pytest.mark.own_node
def test_top(service, client, run, monkeypatch):
    pytest.importorskip("rich")
    monkeypatch.setenv("COLUMNS", "300")

    def try_top():
        result = run("top", "--endpoints", service)
        return None if result.code == exit_codes.FAILED else result.out  # its client times out after 2 s

    with client.lock(UNICODE_NAME):
        assert_escaped(until(try_top, "the service responds in time"))


@pytest.mark.slow
def test_watch_escapes_the_name_and_a_command_gets_it_exactly(service, run):
    process = lessor_process("watch", UNICODE_NAME, "--endpoints", service)
    try:
        read_until(process, "lessor watch: watching")
        program = "import os; print(ascii(os.environ['LESSOR_LOCK_NAME']))"
        result = finish(
            lessor_process("lock", UNICODE_NAME, "--endpoints", service, "--", sys.executable, "-c", program)
        )
        assert result.out.strip() == ascii(UNICODE_NAME)
        assert_escaped(process.stdout.readline())
    finally:
        process.kill()
        finish(process)


def test_the_audit_log_is_escaped(caplog):
    event = Event(1, 1, 0, "broken", "default", (UNICODE_NAME,), 1, 1, 0, "holder", 0, (), "", who="alice")
    with caplog.at_level(logging.INFO):
        FeedRef(mock.Mock()).tell(Events((event,)))
    assert_escaped(caplog.text)


@pytest.mark.own_node
@pytest.mark.slow
def test_the_name_survives_a_backup_and_a_restore(service, client, run, tmp_path):
    client.create_semaphore(UNICODE_NAME, 4)
    backup, into = str(tmp_path / "backup"), str(tmp_path / "new")
    assert run("backup", backup, "--endpoints", service).code == exit_codes.OK
    result = run("restore", backup, "--cluster", "1=tcp://127.0.0.1:1", "--into", into, "--longest-lease", "0")
    assert result.code == exit_codes.OK, result.err
    with running_node(tmp_path / "new" / "node1") as node, lessor.connect(node.endpoints) as new:
        assert [semaphore.name for semaphore in new.semaphores()] == [UNICODE_NAME]
