"""`lessor keys`: where the public keys of the service come from, and files that have no key."""

from pathlib import Path

import pytest

from lessor.cli import exit_codes
from lessor.transport.security.keys import make_key, read_client, read_private

from .commands import NOBODY, Run


@pytest.fixture(autouse=True)
def _in_a_directory_with_keys(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    make_key(Path("keys"), "service")


def test_an_outdated_public_file_of_the_service_is_named(run: Run) -> None:
    assert run("keys", "new", "bob").err == ""
    private, public = make_key(Path("next"), "service")
    private.replace("keys/service.key")
    done = run("keys", "new", "carl")
    assert done.code == exit_codes.OK
    assert f"keys/service.pub does not match keys/service.key; replace its contents with {public}" in done.err


def test_the_key_of_the_service_can_be_given_as_its_file(run: Run) -> None:
    assert run("keys", "new", "bob", "--keys", "bob", "--service", "keys/service.pub").code == exit_codes.OK
    assert read_client(Path("bob/bob.key")).services == (read_private(Path("keys/service.key")).public,)
    assert "64 hexadecimal digits, got 3" in run("keys", "new", "carl", "--service", "abc").err


def test_an_empty_file_is_not_taken_for_a_revocation(run: Run) -> None:
    Path("old.pub").touch()
    done = run("keys", "revoke", "bob", "--public", "old.pub", "--endpoints", NOBODY)
    assert (done.code, "old.pub has no public key" in done.err) == (exit_codes.USAGE, True)
