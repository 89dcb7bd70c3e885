"""The commands for semaphores, pins, registers, namespaces and sessions."""

import io
import socket
import sys
from types import SimpleNamespace

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.client.resources import units

from .commands import CliResult, Run

pytestmark = pytest.mark.shared_node


@pytest.fixture
def cli(service: str, run: Run) -> Run:
    """Run a command against the service."""
    return lambda *args: run(*args, "--endpoints", service)


def check_refused(result: CliResult, *fragments: str) -> None:
    assert (result.code, result.out) == (exit_codes.FAILED, "")
    for fragment in fragments:
        assert fragment in result.err


# --- semaphores ------------------------------------------------------------------------------------------------------


@pytest.mark.own_node
def test_a_semaphore_is_created_listed_updated_and_deleted(client: lessor.Client, cli: Run) -> None:
    assert "created: semaphore 'seats'" in cli("semaphore", "create", "seats", "--limit", "4", "--data", "row 1").out
    check_refused(
        cli("semaphore", "create", "seats", "--limit", "5"), "the semaphore 'seats' exists", "semaphore update"
    )
    assert cli("semaphore", "update", "seats", "--data", "row 2", "--json").json["changed"] is True
    assert cli("semaphore", "update", "seats", "--data", "row 2", "--json").json["changed"] is False
    assert "resized: semaphore 'seats'" in cli("semaphore", "resize", "seats", "--limit", "3").out
    assert cli("semaphore", "resize", "seats", "--limit", "4", "--json").json["changed"] is True
    with client.lock(units("seats", 3)) as lease:
        (entry,) = cli("semaphores", "--json").json["semaphores"]
        assert entry == {
            "name": "seats",
            "path": ["seats"],
            "namespace": "default",
            "limit": 4,
            "units": 3,
            "waiting": 0,
            "data": "row 2",
            "data_base64": "cm93IDI=",
        }
        assert cli("semaphores").out.splitlines()[1].split() == ["seats", "3", "4", "0", "row", "2"]
        details = cli("semaphore", "show", "seats", "--json").json
        assert (details["semaphore"]["created"], details["holders"][0]["token"]) == (True, lease.token)
        check_refused(cli("semaphore", "delete", "seats"), "held or waited for", "--force")
        assert client.validate(lease.token) is not None
        lease.release()
    assert cli("semaphore", "delete", "seats").code == exit_codes.OK
    assert cli("semaphores", "--json").json == {"semaphores": []}
    assert "no semaphores have been created" in cli("semaphores").err


@pytest.mark.slow
def test_forced_deletion_of_a_semaphore_needs_a_confirmation(client: lessor.Client, cli: Run) -> None:
    client.create_semaphore("used", 2)
    lease = client.acquire(units("used", 1))
    assert cli("semaphore", "delete", "used", "--force").code == exit_codes.USAGE
    assert client.validate(lease.token) is not None
    assert cli("semaphore", "delete", "used", "--force", "--yes").code == exit_codes.OK
    assert client.validate(lease.token) is None


def test_commands_on_a_missing_semaphore_report_what_to_do(cli: Run) -> None:
    check_refused(cli("semaphore", "show", "none"), "semaphore 'none' was not created")
    check_refused(cli("semaphore", "delete", "none"), "no semaphore 'none'", "`lessor semaphore create none --limit N")
    check_refused(cli("semaphore", "update", "none", "--data", "x"), "no semaphore 'none'")


# --- pins ------------------------------------------------------------------------------------------------------------


@pytest.mark.own_node
def test_a_name_is_pinned_and_unpinned(cli: Run) -> None:
    assert cli("pin", "--path", "users/42", "ops").out == "pinned: --path '/users/42' in namespace 'default' by ops\n"
    assert cli("pin", "--path", "users/42", "ops", "--json").json["changed"] is False
    assert cli("pins", "--json").json == {
        "pins": [{"name": "users/42", "path": ["users", "42"], "namespace": "default", "entities": ["ops"]}]
    }
    assert cli("pins").out.splitlines()[1].split() == ["/users/42", "ops"]
    assert cli("pins", "--all").out.splitlines()[1].split() == ["default", "/users/42", "ops"]
    assert cli("unpin", "--path", "users/42", "ops", "--json").json["changed"] is True
    check_refused(cli("unpin", "--path", "users/42", "ops"), "was not pinned")
    assert "nothing is pinned in namespace 'default'" in cli("pins").err


# --- registers -------------------------------------------------------------------------------------------------------


@pytest.mark.own_node
def test_a_register_is_written_under_a_token_and_read_without_one(client: lessor.Client, cli: Run) -> None:
    with client.lock("state") as lease:
        token = ("--token", str(lease.token))
        check_refused(cli("register", "get", "state"), "register 'state' in namespace 'default' not found")
        one = cli("register", "put", "state", "one", *token, "--version", "0", "--json").json["version"]
        output = cli("register", "put", "state", "two", *token).out
        assert cli("register", "get", "state").out == "two"
        register = cli("register", "get", "state", "--json").json
        two = register["version"]
        assert 0 < one < two
        assert f"is now at version {two}" in output
        assert (register["token"], register["data"]) == (lease.token, "two")
        assert cli("register", "ls", "--json").json["registers"] == [
            {"name": "state", "path": ["state"], "namespace": "default", "version": two, "token": lease.token}
        ]
        assert cli("register", "ls").out.splitlines()[1].split() == ["state", str(two), str(lease.token)]
        check_refused(
            cli("register", "put", "state", "x", *token, "--version", f"{one}"),
            f"is at version {two}, expected version {one}; read it again",
        )
        check_refused(
            cli("register", "put", "other", "x", *token),
            "does not cover 'other'",
            "requires an exclusive (write) lease on its name or on a path",
        )
        assert "erased" in cli("register", "erase", "state", *token).out
        assert cli("register", "erase", "state", *token, "--json").json["changed"] is False
    assert "no registers in namespace" in cli("register", "ls").err


@pytest.mark.slow
def test_register_writes_with_an_old_token_are_refused(client: lessor.Client, cli: Run) -> None:
    """P5: the register is fenced."""
    with client.lock("fenced") as old:
        pass
    with client.lock("fenced") as lease:
        lease.write(b"new")
        check_refused(cli("register", "put", "fenced", "late", "--token", str(old.token)), "nothing was written")
        check_refused(cli("register", "erase", "fenced", "--token", str(old.token)), "nothing was written")
        assert client.read_register("fenced").data == b"new"
        assert "erased" in cli("register", "erase", "fenced", "--token", str(lease.token)).out


@pytest.mark.slow
def test_register_put_stores_binary_data_from_stdin(
    client: lessor.Client, cli: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=io.BytesIO(b"\xff\x00")))
    with client.lock("raw") as lease:
        assert cli("register", "put", "raw", "-", "--token", str(lease.token)).code == exit_codes.OK
        assert client.read_register("raw").data == b"\xff\x00"
        assert cli("register", "get", "raw", "--json").json["data_base64"] == "/wA="
        lease.erase()


# --- namespaces ------------------------------------------------------------------------------------------------------


@pytest.mark.own_node
def test_a_namespace_is_created_altered_described_and_dropped(cli: Run) -> None:
    created = cli("namespace", "create", "reports", "--default-ttl", "30s", "--lock-delay", "5s", "--json").json
    assert (created["default_ttl"], created["lock_delay"], created["ttl_max"], created["created"]) == (30, 5, 0, True)
    check_refused(cli("namespace", "create", "reports"), "namespace 'reports' exists", "namespace alter")
    assert (
        cli("namespace", "alter", "reports", "--ttl-max", "1h", "--lock-delay", "0", "--json").json["ttl_max"] == 3600
    )
    text = cli("namespace", "describe", "reports").out
    for expected in ("reports (created)", "default-ttl:    30.0s", "ttl-max:        1h00m", "lock-delay:     none"):
        assert expected in text
    rows = {line.split()[0]: line.split() for line in cli("namespaces").out.splitlines()[1:]}
    assert rows["reports"][:6] == ["reports", "yes", "0", "0", "30.0s", "1h00m"]
    assert cli("namespace", "drop", "reports").out == "dropped: namespace 'reports'\n"
    check_refused(cli("namespace", "describe", "reports"), "was not created and is not in use")
    check_refused(cli("namespace", "drop", "reports"), "'reports' was not created")


def test_conflicting_namespace_settings_are_refused(cli: Run) -> None:
    result = cli("namespace", "create", "odd", "--default-ttl", "1h", "--ttl-max", "1m")
    assert result.code == exit_codes.USAGE
    assert "the default TTL is longer than the maximum TTL" in result.err


@pytest.mark.slow
def test_forced_drop_of_a_namespace_needs_a_confirmation(service: str, cli: Run) -> None:
    assert cli("namespace", "create", "busy").code == exit_codes.OK
    with lessor.connect(service, "busy", holder="bee") as bee:
        lease = bee.acquire("x", ttl=60)
        check_refused(cli("namespace", "drop", "busy"), "'busy' is in use: 1 claims", "--force")
        assert cli("namespace", "drop", "busy", "--force").code == exit_codes.USAGE
        assert bee.validate(lease.token) is not None
        assert cli("namespace", "drop", "busy", "--force", "--yes", "--json").json == {"name": "busy", "dropped": True}
        assert bee.validate(lease.token) is None


# --- sessions --------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.own_node
def test_sessions_are_listed_with_their_number_of_leases(service: str, cli: Run) -> None:
    with (
        lessor.connect(service, "apart", holder="w7", description="worker 7", session_timeout=20) as worker,
        worker.lock("x"),
    ):
        (entry,) = cli("sessions", "--namespace", "apart", "--json").json["sessions"]
        assert (entry["description"], entry["timeout"], entry["held"], entry["waiting"]) == ("worker 7", 20, 1, 0)
        assert (entry["holder"], entry["host"]) == ("w7", socket.gethostname())
        assert cli("sessions", "--namespace", "apart").out.splitlines()[1].split()[1:] == [
            *("apart", "w7", socket.gethostname(), "20.0s", "0", "1", "0"),
            *("worker", "7"),
        ]
        assert entry in cli("sessions", "--all", "--json").json["sessions"]
        assert "no sessions in namespace 'unused'" in cli("sessions", "--namespace", "unused").err
