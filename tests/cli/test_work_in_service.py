"""Real replicas and jobs are given the right state when they go wrong, and again after the cure.

A job is only expected to be `ok` with an allowance of an hour, which no stall uses up. Each run stores its allowance.
"""

import shlex
import subprocess
import threading
from contextlib import contextmanager

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.client.sansio.spread import failing, shards
from lessor.client.sync.recipes import job_recorder
from lessor.transport.local.directory import LocalDirectory

from ..support.nodes import running_node
from ..support.waiting import until
from .commands import finish, lessor_process

pytestmark = pytest.mark.deep

SHORT, LONG = "200ms", "1h"


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    """Keep a stalled machine from losing a job's record."""
    monkeypatch.setattr(job_recorder, "TIMEOUT_MS", 60_000)


class Operator:
    """Runs commands against one service."""

    def __init__(self, run, *options):
        self._run, self._options = run, options

    def ask(self, *arguments, command=()):
        return self._run(*arguments, *self._options, *command)

    def run_job(self, overdue_after, script="true"):
        options = ("--overdue-after", overdue_after, "--ttl", "600")
        return self.ask("lock", "report", *options, command=("--", "sh", "-c", script)).code

    def list_work(self, *flags):
        listed = self.ask("ls", "--work", "--json", *flags)
        assert (listed.code, listed.json["complete"]) == (exit_codes.OK, True)
        return {each["name"]: each for each in listed.json["work"]}

    def read_states(self, *flags):
        return {name: each["state"] for name, each in self.list_work(*flags).items()}

    def wait_for(self, **states):
        until(lambda: self.read_states() == states, f"the states are {states}")

    def read_verdict(self, name):
        return self.ask("show", name).out.splitlines()[0].split(maxsplit=1)[1]

    def list_warnings(self):
        findings = self.ask("doctor", "--json", "--request-timeout", "60").json["findings"]
        work = [each for each in findings if each["check"] == "work"]
        return [each["text"].partition(":")[0] for each in work if each["level"] == "warning"]

    def retire(self, name):
        command = self.ask("show", name).out.partition("then use: lessor ")[2].splitlines()[0]
        assert self._run(*shlex.split(command)).code == exit_codes.OK


@pytest.fixture
def operator(run, service):
    return Operator(run, "--endpoints", service)


@contextmanager
def replica(client, name="feeds", handler=lambda shard: shard.sleep(), **options):
    done = threading.Event()
    options |= {"settle": 0, "ttl": 600, "until": done}
    thread = threading.Thread(target=client.spread, args=(name, range(4), handler), kwargs=options)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@contextmanager
def hanging_run(service, overdue_after):
    """Yield a `lessor lock` whose command has started, and ends when its input is closed."""
    options = ("--endpoints", service, "--overdue-after", overdue_after, "--ttl", "600")
    process = lessor_process("lock", "report", *options, "--", "sh", "-c", "echo started; cat", stdin=subprocess.PIPE)
    try:
        assert process.stdout.readline() == "started\n"
        yield process
    finally:
        finish(process)


def test_failing_handlers(client, operator, monkeypatch):
    monkeypatch.setattr(shards, "RETRY_MS_MIN", 50)
    monkeypatch.setattr(shards, "RETRY_MS_MAX", 200)
    monkeypatch.setattr(failing, "REPORT_MS", 100)
    monkeypatch.setattr(failing, "RECOVERY_MS", 2_000)
    cured = threading.Event()

    def handle(shard):
        if not cured.is_set():
            raise KeyError("a password")
        shard.sleep()

    with replica(client, handler=handle):
        shown = until(lambda: "failing: " in (out := operator.ask("show", "feeds").out) and out, "show has the failure")
        assert ("KeyError" in shown, "password" in shown) == (True, False)
        operator.wait_for(feeds="failing")
        cured.set()
        operator.wait_for(feeds="ok")


def test_a_spread_that_loses_all_replicas_recovers_or_is_retired(service, client, operator):
    with lessor.connect(service) as other, replica(client), replica(other):
        operator.wait_for(feeds="ok")
    operator.wait_for(feeds="stopped")
    assert operator.list_work()["feeds"]["needs_attention"]
    with replica(client):
        operator.wait_for(feeds="ok")
    operator.wait_for(feeds="stopped")
    operator.retire("feeds")
    assert operator.read_states() == {}


@pytest.mark.parametrize("caller", ["command", "singleton"])
def test_a_job_whose_cron_dies_recovers_or_is_retired(client, operator, caller):
    def run_job(overdue_after):
        if caller == "command":
            assert operator.run_job(overdue_after) == exit_codes.OK
        else:
            client.singleton("report", overdue_after=overdue_after, ttl=600)(lambda: None)()

    run_job(SHORT)
    operator.wait_for(report="overdue")
    assert operator.read_verdict("report").endswith("no host has recorded a start since")
    run_job(LONG)
    assert operator.read_states() == {"report": "ok"}
    operator.retire("report")
    assert operator.read_states() == {}


def test_a_run_that_hangs(client, operator):
    started, cured = threading.Event(), threading.Event()

    @client.singleton("report", overdue_after=SHORT, ttl=600)
    def hang():
        started.set()
        cured.wait()

    thread = threading.Thread(target=hang)
    thread.start()
    try:
        until(started.is_set, "the run starts")
        operator.wait_for(report="overdue")
        assert "hangs" in operator.ask("show", "report").out
    finally:
        cured.set()
        thread.join()
    assert operator.run_job(LONG) == exit_codes.OK
    assert operator.read_states() == {"report": "ok"}


def test_a_run_that_is_killed(service, operator):
    with hanging_run(service, LONG) as process:
        operator.wait_for(report="running")
        process.kill()
    # The lease is broken, since a TTL that is short enough to wait for could also run out in a stall.
    assert operator.ask("break", "report", "--yes", "--reason", "killed").code == exit_codes.OK
    operator.wait_for(report="failed")
    assert "no result" in operator.read_verdict("report")
    assert operator.run_job(LONG) == exit_codes.OK
    assert operator.read_states() == {"report": "ok"}


def check_views(operator, client):
    """Check that every view reports an overdue job and too little capacity, and then their cures."""
    assert operator.run_job(SHORT) == exit_codes.OK
    with replica(client, capacity=3):
        operator.wait_for(report="overdue", feeds="unowned")
        assert operator.read_verdict("report").startswith("overdue: ")
        assert operator.read_verdict("feeds").startswith("unowned: ")
        assert operator.list_warnings() == [
            "the job 'report' in namespace 'default' is overdue",
            "the spread 'feeds' in namespace 'default' is unowned",
        ]
        assert operator.run_job(LONG) == exit_codes.OK
        with replica(client, capacity=3):
            operator.wait_for(report="ok", feeds="ok")
            assert operator.list_warnings() == []


def test_a_local_directory(run, tmp_path):
    directory = LocalDirectory(tmp_path / "locks")
    endpoints = f"local:{directory.path}"
    try:
        with lessor.connect(endpoints) as client:
            check_views(Operator(run, "--endpoints", endpoints), client)
    finally:
        if directory.is_running():
            directory.stop()


def test_a_restricted_key_sees_only_its_own_work(run, tmp_path):
    with running_node(secure=True) as node, lessor.connect(node.endpoints, key=node.key) as owner:
        admin = Operator(run, "--endpoints", node.endpoints, "--key", str(node.key))
        rights = ("--right", "hold", "--namespace", "default", "--under")
        (key := tmp_path / "bob.key").touch(0o600)
        key.write_text(admin.ask("keys", "issue", "bob", *rights, "report").out)
        assert admin.ask("keys", "allow", "bob", *rights, "feeds").code == exit_codes.OK
        bob = Operator(run, "--endpoints", node.endpoints, "--key", str(key))

        owner.singleton("payroll", overdue_after=SHORT, ttl=600)(lambda: None)()
        with replica(owner, "mail", capacity=1), lessor.connect(node.endpoints, key=key) as client:
            admin.wait_for(payroll="overdue", mail="unowned")
            check_views(bob, client)
            assert set(bob.read_states("--all")) == {"report", "feeds"}
            assert "overdue" not in bob.ask("show", "payroll").out
            assert "unowned" not in bob.ask("show", "mail").out
