"""The names and commands in messages work when they are pasted back: into Python, or into the same shell."""

import ast
import json
import logging
import os
import re
import shlex
import shutil
import subprocess
import uuid
from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.cli.app import build_parser
from lessor.cli.config import load_config
from lessor.cli.names import get_path
from lessor.cli.options import recommend, recommend_here
from lessor.cli.parser import split_command
from lessor.client.errors import failure_to_error
from lessor.client.resources import to_path
from lessor.client.sansio.causes import describe_blockers
from lessor.core.text import format_command, format_name, format_shell_name
from lessor.core.wire import causes
from lessor.core.wire.commands import Claim
from lessor.core.wire.results import NOT_ALLOWED, Blocker, Blockers, Details, Failed, Tombstone
from lessor.transport.security.keys import KeyDirectory

from ..support.names import UNICODE_NAME
from ..support.nodes import running_node
from ..support.sockets import free_port
from ..support.waiting import until

SEGMENTS = ["a", "a/b", "/a/b", "/", "100%s", "it's", 'say "$HOME"!', "a b", "-x", "--", "a\\", "a\\/b", "*", "ünï 锁"]
PATHS = [*[(each,) for each in SEGMENTS], *[(each, "b") for each in SEGMENTS], *[("a", each) for each in SEGMENTS]]
INVISIBLE = [(UNICODE_NAME,), ("it's\\", UNICODE_NAME)]

ODD_PATHS = [("a/b",), ("-it's 100%s",), ("a/b", 'ü "$c"')]
"""Enough for the tests that use a service: a name like a path, a name like an option, and a path."""

each_path = pytest.mark.parametrize("path", ODD_PATHS, ids=["slash", "dash", "path"])


def parse(*words):
    arguments, rest = split_command(words)
    options, unknown = build_parser(arguments[0]).parse_known_args(arguments)
    options.parser.assign_extra_args(options, unknown)
    options.parser.assign_trailing_args(options, rest)
    path = options.parser.get_config_path(options)
    options.parser.resolve_options(options, load_config(path, build_parser()) if path else None)
    return options


@pytest.fixture
def client(node):
    """A client of a new namespace, whose name needs quotes and looks like an option."""
    with lessor.connect(node.endpoints, f"-it's {uuid.uuid4().hex[:8]}") as client:
        yield client


# --- names -----------------------------------------------------------------------------------------------------------


def test_python_reads_back_every_name():
    assert [to_path(ast.literal_eval(format_name(path))) for path in PATHS + INVISIBLE] == PATHS + INVISIBLE


def test_a_shell_and_the_parser_read_back_every_name():
    paths = PATHS + INVISIBLE
    lines = [f"lessor unpin {format_shell_name(path)} e" for path in paths]
    lines += [format_command("unpin", path, "-e", namespace="-n s") for path in paths]
    script = "\n".join(["lessor() { printf '%s\\t' \"$@\"; echo; }", *lines])
    if not (bash := shutil.which("bash")):
        pytest.skip("bash is not installed")
    shell = subprocess.run([bash, "-c", script], env=os.environ | {"LC_ALL": "C"}, capture_output=True, check=True)
    parsed = [parse(*line.split("\t")[:-1]) for line in shell.stdout.decode().split("\n")[:-1]]
    assert [get_path(options) for options in parsed] == paths * 2
    assert {(options.entity, options.namespace) for options in parsed[len(paths) :]} == {("-e", "-n s")}


def fail(function, *arguments, **options):
    with pytest.raises(lessor.LessorError) as raised:
        function(*arguments, **options)
    return str(raised.value)


@pytest.mark.parametrize("program", ["dash", "bash", "zsh", "fish"])
def test_no_shell_runs_a_part_of_a_name(program):
    if not (shell := shutil.which(program)):
        pytest.skip(f"{program} is not installed")
    for start in ["", "\\", "\\\\", "\u00a0", "\u00a0\\"]:
        name = format_shell_name((f"{start}'; echo second command #",))
        result = subprocess.run([shell, "-c", f"printf '<%s>' {name}"], capture_output=True, text=True, check=False)
        if start.isprintable():
            assert result.stdout == f"<{start}'; echo second command #>"
        assert re.fullmatch("(<.*#>)?", result.stdout)


@pytest.mark.slow
@each_path
def test_errors_logs_and_reprs_name_the_lock_in_pythons_syntax(client, caplog, path):
    caplog.set_level(logging.INFO, "lessor")
    texts = [repr(make(path)) for make in (client.lock, client.cached_lock, client.semaphore, client.election)]
    texts += [repr(make(path)) for make in (client.gate, client.group, client.watch)]
    texts += [fail(client.lock(path).release), fail(client.delete_semaphore, path)]
    texts += [str(failure_to_error(Failed(NOT_ALLOWED, "", (Details("needs_hold", ("shop", *path)),))))]
    with client.lock((*path, "below")):
        texts += [fail(client.acquire, path, timeout=0), fail(client.acquire, path, timeout=0.01)]
    with client.lock("other") as other:
        texts += [fail(client.write_register, path, b"", other.token)]
    lease = client.acquire(path)
    client.singleton(path)(lambda: None)()
    client.break_lease(lease.token, "the test")
    assert lease.lost.wait(60)
    texts += [
        repr(lease),
        fail(lease.check),
        fail(client.resume, lease.ticket()),
        fail(lease.__exit__, None, None, None),
    ]
    for start in ("skipped the job", "the lease on"):
        texts += until(lambda start=start: [line for line in caplog.messages if line.startswith(start)], start)
    joined = repr("/".join(path))
    assert [text for text in texts if format_name(path) not in text or (len(path) > 1 and joined in text)] == []


# --- commands --------------------------------------------------------------------------------------------------------


class Shell:
    """Runs commands with the endpoint and the namespace on the command line, and pastes the recommended ones as is."""

    def __init__(self, run, endpoints, namespace):
        self.run, self.endpoints, self.namespace = run, endpoints, namespace

    def type(self, command, *arguments, namespace=True):
        """Return all that the command prints. `arguments` are in the shell's syntax."""
        options = [f"--endpoints={self.endpoints}", *[f"--namespace={self.namespace}"] * namespace]
        result = self.run(*command.split(), *options, *shlex.split(" ".join(arguments)))
        return result.out + result.err

    def paste(self, text, command, **placeholders):
        """Run the recommended command that starts with `command`, and return what it prints."""
        found = re.search(rf"`lessor ({command}\b[^`]*)`|: lessor ({command}\b.*)", text)
        assert found, text
        words = [placeholders.get(word, word) for word in shlex.split(found[1] or found[2])]
        result = self.run(*words[:1], *["--yes"] * (words[0] == "break"), *words[1:])  # there is no terminal to ask on
        assert result.code == exit_codes.OK, (words, result)
        return result.out


@pytest.fixture
def shell(run, node, client):
    return Shell(run, node.endpoints, client.namespace)


@pytest.mark.slow
@each_path
def test_a_name_in_a_message_of_the_cli_selects_the_same_lock(shell, client, path):
    name = format_shell_name(path)
    assert f"nobody holds {name} in namespace" in shell.type("show", name)
    assert f"there is no semaphore {name} in the namespace " in shell.type(
        "semaphore delete", name
    )  # this text is the library's
    with client.lock(path, holder="me"):
        assert f"{name} is not free: held by me" in shell.type("lock", name, "--timeout 0 -- true")


@pytest.mark.slow
@each_path
def test_the_commands_for_a_semaphore(shell, client, path):
    name = format_shell_name(path)
    missing = shell.type("semaphore resize", name, "--limit 2")
    shell.paste(missing, "semaphore create", N="2")
    assert re.search(r"\b0 +2 +0\b", shell.paste(missing, "semaphores"))
    exists = shell.type("semaphore create", name, "--limit 3")
    shell.paste(exists, "semaphore resize", N="3")
    shell.paste(exists, "semaphore update")
    assert [(each.path, each.limit, each.data) for each in client.semaphores()] == [(path, 3, b"TEXT")]
    with client.lock(lessor.units(path), holder="the-user"):
        assert "the-user" in shell.paste(shell.type("semaphore delete", name), "semaphore show")
    client.delete_semaphore(path)
    with client.lock(path, holder="the-holder"):
        assert "the-holder" in shell.paste(shell.type("semaphore show", name), "show")


@pytest.mark.slow
@each_path
def test_the_commands_for_a_register(shell, client, path):
    name = format_shell_name(path)
    with client.lock(path, holder="the-holder") as lease:
        client.write_register(path, b"the-value", lease.token)
        conflict = shell.type("register erase", name, f"--token {lease.token} --version 999999999")
        assert "the-value" in shell.paste(conflict, "register get")
        assert "the-holder" in shell.paste(shell.type("register erase", name, "--token 999999999"), "show")


@pytest.mark.slow
@pytest.mark.parametrize("source", ["show", "lock", "break", "doctor"])
def test_the_command_that_ends_a_lock_delay(shell, client, source):
    path = ODD_PATHS[-1]
    client.create_namespace(client.namespace, lock_delay=60)
    token = client.acquire(path).token
    client.break_lease(token, "the test")
    if source == "doctor":
        text = shell.type("doctor", namespace=False)
        assert f"token {token}" in shell.run(*shlex.split(re.search(r"`lessor (show [^`]*)`", text)[1])).out
    else:
        rest = {"show": "", "lock": "--timeout 0 -- true", "break": "--reason r --yes"}[source]
        text = shell.type(source, format_shell_name(path), rest)
    shell.paste(text, "break", N=str(token))
    assert client.try_acquire(path)


@pytest.mark.slow
@pytest.mark.parametrize(("source", "command"), [("show", "unpin"), ("show", "break"), ("doctor", "unpin")])
def test_the_commands_that_end_a_pinned_lease(shell, client, source, command):
    path, name = ODD_PATHS[-1], format_shell_name(ODD_PATHS[-1])
    client.pin(path, "-the entity")
    with lessor.connect(shell.endpoints, client.namespace) as holder:  # a live client would renew a pinned lease
        holder.acquire(path, ttl=0.1, detached=True, auto_renew=False)
    until(lambda: not client.describe(path)[0].expires_in, "the lease to be overdue")
    text = shell.type("show", name)
    shell.paste(text if source == "show" else shell.type("doctor", namespace=False), command)
    assert (client.pins() if command == "unpin" else client.leases()) == []
    client.unpin(path, "-the entity")  # `lessor doctor` sees all namespaces


@pytest.mark.slow
@pytest.mark.parametrize("source", ["show", "doctor"])
def test_the_command_that_lets_a_job_run_again(shell, client, source):
    path = ODD_PATHS[-1]
    client.singleton(path, min_hold=600)(lambda: None)()
    text = shell.type("show", format_shell_name(path)) if source == "show" else shell.type("doctor", namespace=False)
    shell.paste(text, "break")
    assert client.leases() == []


@pytest.mark.slow
def test_the_commands_for_a_namespace(shell, client):
    name = f"-- {shlex.quote(client.namespace)}"
    missing = shell.type("namespace alter", "--ttl-max 1h", name, namespace=False)
    shell.paste(missing, "namespace create")
    assert client.namespace in shell.paste(missing, "namespaces")
    shell.paste(shell.type("namespace create", name, namespace=False), "namespace alter", TIME="2h")
    assert client.describe_namespace().ttl_max == 7200
    with client.lock("the-lock"):
        assert "the-lock" in shell.paste(shell.type("namespace drop", name, namespace=False), "ls")


@pytest.mark.parametrize("missing", ["the directory", "node-1", "service"])
def test_the_command_that_creates_a_missing_key_file(run, tmp_path, missing):
    keys = tmp_path / "my keys"
    if missing != "the directory":
        assert run("keys", "new", "service", "node-1", "--keys", str(keys)).code == exit_codes.OK
        for file in keys.glob("*" if missing == "service" else f"{missing}.*"):
            file.unlink()
    with pytest.raises(lessor.BadRequest) as refusal:
        KeyDirectory(keys, 1)
    Shell(run, "", "").paste(str(refusal.value), "keys new")
    KeyDirectory(keys, 1)


@pytest.mark.slow
def test_the_commands_for_keys(run, monkeypatch, tmp_path):
    with running_node(secure=True) as node:
        key = tmp_path / "admin key"
        key.touch(0o600)
        key.write_text(Path(node.key).read_text())
        shell, key_option = Shell(run, node.endpoints, "shop"), f"--key {shlex.quote(str(key))}"

        def type_keys(command, arguments, **options):
            monkeypatch.setenv("LESSOR_KEY", "")  # a command exports its --key, and this one shares our process
            text = shell.type(f"keys {command}", arguments, key_option, **options)
            monkeypatch.setenv("LESSOR_KEY", "")
            return text

        shell.paste(type_keys("allow", "typo --right hold"), "keys revoke")
        type_keys("issue", "shop --namespace elsewhere")
        monkeypatch.setenv("LESSOR_NAMESPACE", "shop")  # on the command line, it would grant the right
        shell.paste(type_keys("issue", "shop", namespace=False), "keys allow")
        listed = json.loads(shell.paste(type_keys("revoke", f"shop --public {'ab' * 32}"), "keys list"))["keys"]
    assert {key["name"]: {right["namespace"] for right in key["rights"]} for key in listed} == {
        "shop": {"shop", "elsewhere"}
    }


def test_a_misplaced_secret_is_not_recommended(tmp_path):
    secret = uuid.uuid4().hex
    assert secret not in recommend(parse("ls", "--endpoints", f"local:{tmp_path}", "--key", secret), "ls")


@pytest.mark.slow
def test_a_command_overrides_the_settings_that_would_select_another_lock(tmp_path):
    config = tmp_path / "config.toml"
    config.write_text('namespace = "shop"\npath = true\n[show]\nnamespace = "default"\npath = false\n')
    command = recommend_here(parse("show", "a/b", "--config", str(config)), "show", ("a/b",))
    options = parse(*shlex.split(command)[1:])
    assert (get_path(options), options.namespace) == (("a/b",), "default")


@pytest.mark.slow
@pytest.mark.parametrize("source", ["url", "file", "environment"])
def test_a_command_keeps_the_settings_that_it_was_given(run, node, monkeypatch, tmp_path, source):
    namespace, config = uuid.uuid4().hex, tmp_path / "my config.toml"
    url = f"{node.endpoints.replace('tcp', 'lessor')}/{namespace}"
    config.write_text(f'[semaphore.delete]\nendpoints = "{url}"\n')
    if source == "environment":
        monkeypatch.setenv("LESSOR_ENDPOINTS", url)
    options = {"url": ["--endpoints", url], "file": ["--config", str(config)], "environment": []}[source]
    message = run("semaphore", "delete", "x", *options).err
    assert ("--endpoints" in message) is (source != "environment")
    Shell(run, "", "").paste(message, "semaphore create", N="1")
    with lessor.connect(url) as client:
        assert [each.name for each in client.semaphores()] == ["x"]


def test_the_command_that_a_waiter_logs_after_a_restore(shell, client):
    path = ODD_PATHS[-1]
    claim = Claim(client.namespace, (lessor.write(*path),), "me", b"", 0, 0, detached=False)
    pause = Blocker(0, 3, "lock_delay", (), tombstones=(Tombstone(1, "", 0, 0, 0, 9, "", causes.RESTORED),))
    text = describe_blockers(Blockers(None, (pause,), complete=True), claim, [shell.endpoints]).text
    with client.lock(path, holder="the-holder"):
        assert "the-holder" in shell.paste(text, "show")


@pytest.mark.slow
def test_a_client_without_a_leader_sends_doctor_to_its_own_cluster(run, tmp_path):
    cluster = {node: f"tcp://127.0.0.1:{free_port()}" for node in (1, 2, 3)}
    with (
        lessor.embedded(tmp_path / "data", node_id=1, cluster=cluster),
        lessor.connect(cluster[1], request_timeout=0.2) as client,
    ):
        found = until(lambda: re.search(r"`lessor (doctor.*?)`", fail(client.leases)), "the node to respond")
    assert parse(*shlex.split(found[1])).endpoints == [cluster[1]]


def test_the_command_that_starts_another_users_local_node(monkeypatch, tmp_path):
    directory = tmp_path / "my locks"
    monkeypatch.setattr("lessor.client.runtime.local_node.get_user", lambda: (os.getuid() + 1, 0))
    with lessor.connect(f"local:{directory}") as client:
        command = re.search(r"`lessor (local serve.*?)`", fail(client.leases))[1]
    assert parse(*shlex.split(command)).dir == str(directory)


@pytest.mark.parametrize(
    ("mistake", "expected"), [("test -n 'a b'", ["sh", "-c", "test -n 'a b'"]), ("A='b", ["env", "A='b", "COMMAND"])]
)
def test_the_commands_for_shell_syntax(shell, mistake, expected):
    command = shell.type("lock", "x --", shlex.quote(mistake)).partition("use: lessor ")[2]
    assert shlex.split(command) == ["lock", "NAME", "--", *expected]
