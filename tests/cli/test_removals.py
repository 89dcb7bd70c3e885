"""A command that removes something by name fails if the name is misspelled, but not if a response is lost."""

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.transport import sockets
from lessor.transport.packets import decode_packet

from ..support.nodes import running_node
from ..support.tiers import mostly_deep, mostly_slow

PUBLIC, OTHER_PUBLIC = "ab" * 32, "cd" * 32
REMOVALS = [
    # The command, with {} for the word that is right and for its typo.
    ("keys revoke {}", "billing", "biling"),
    ("keys revoke billing --right hold --namespace {}", "shop", "shops"),
    ("keys revoke billing --public {}", PUBLIC, OTHER_PUBLIC),
    ("unpin {} ops", "report", "reprot"),
    ("unpin report {}", "ops", "opps"),
    ("register erase --path jobs/{} --token TOKEN", "7", "77"),
    ("register erase --path jobs/{} --force", "7", "77"),
    ("register erase {} --force --below --yes", "jobs", "job"),
    ("semaphore delete {}", "workers", "worker"),
    ("semaphore delete {} --force --yes", "workers", "worker"),
    ("namespace drop {}", "reports", "report"),
    ("namespace drop {} --force --yes", "reports", "report"),
    ("break {} --reason stuck --yes", "jobs", "job"),
]
each_removal = pytest.mark.parametrize(("command", "name", "typo"), mostly_slow(REMOVALS, keep=1))


@pytest.fixture
def remove(run, monkeypatch):
    """Runs a command on a node that has one of everything."""
    with running_node(secure=True) as node, lessor.connect(node.endpoints, key=node.key) as client:
        monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints)
        monkeypatch.setenv("LESSOR_KEY", node.key)
        client.allow_key("billing", PUBLIC, right="hold", namespace="shop")
        client.pin("report", "ops")
        client.create_semaphore("workers", 2)
        client.create_namespace("reports")
        lease = client.acquire("jobs", ttl=600)
        lease.write(b"done", ("jobs", "7"))
        yield lambda command: run(*command.replace("TOKEN", str(lease.token)).split())


@each_removal
def test_a_typo_fails(remove, command, name, typo):
    failed = remove(command.format(typo))
    assert (failed.code, failed.out) == (exit_codes.FAILED, "")
    assert failed.err
    assert remove(command.format(name)).code == exit_codes.OK


@pytest.mark.slow
def test_json_says_that_nothing_changed(remove):
    for command, _, typo in REMOVALS:
        if command.startswith(("keys", "unpin", "register")):
            failed = remove(f"{command.format(typo)} --json")
            assert (failed.code, failed.json["changed"]) == (exit_codes.FAILED, False)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("public", "namespace", "problem"),
    [(PUBLIC, "shops", "still has these rights"), (OTHER_PUBLIC, "shop", "this public key"), (PUBLIC, "shop", "")],
    ids=["wrong right", "wrong key", "both match"],
)
def test_a_key_and_a_right_must_both_match(remove, public, namespace, problem):
    result = remove(f"keys revoke billing --public {public} --right hold --namespace {namespace} --json")
    assert (result.code, result.json["changed"]) == (exit_codes.FAILED if problem else exit_codes.OK, True)
    assert problem in result.err


@pytest.mark.slow
def test_a_register_may_be_absent_if_the_command_expects_that(remove):
    for authority in ("--force", "--token TOKEN"):
        assert remove(f"register erase --path jobs/8 --version 0 {authority}").code == exit_codes.OK


@pytest.mark.slow
@pytest.mark.parametrize(("command", "name"), mostly_deep([REMOVALS[index][:2] for index in (0, 3, 5, 7)]))
def test_a_lost_response_is_not_a_failure(remove, monkeypatch, command, name):
    lost, send = [], sockets._send

    def lose_first_result(socket, frames):
        if not lost and isinstance(socket, sockets.Port):
            text = repr(decode_packet(frames[-1]))
            if "Done(changed=True)" in text or "Purged(" in text:
                lost.append(text)
                return True
        return send(socket, frames)

    monkeypatch.setattr(sockets, "_send", lose_first_result)
    result = remove(f"{command.format(name)} --json")
    assert lost
    assert (result.code, result.json["changed"]) == (exit_codes.OK, True)
