"""`lessor keys`: where the service's public key is read from, and files that contain no key."""

from pathlib import Path

import pytest

from lessor.cli import exit_codes
from lessor.transport.security.keys import make_key, read_client_credentials, read_private

from .commands import DEAD_ENDPOINT, Run


@pytest.fixture(autouse=True)
def _in_a_directory_with_keys(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    make_key(Path("keys"), "service")


def test_outdated_service_public_key_is_reported(run: Run) -> None:
    assert run("keys", "new", "bob").err == ""
    private, public = make_key(Path("next"), "service")
    private.replace("keys/service.key")
    result = run("keys", "new", "carl")
    assert result.code == exit_codes.OK
    assert f"keys/service.pub does not match keys/service.key; replace its contents with {public}" in result.err


def test_service_key_can_be_given_as_a_file(run: Run) -> None:
    assert run("keys", "new", "bob", "--keys", "bob", "--service", "keys/service.pub").code == exit_codes.OK
    assert read_client_credentials(Path("bob/bob.key")).service_keys == (read_private(Path("keys/service.key")).public,)
    assert "64 hexadecimal digits, got 3" in run("keys", "new", "carl", "--service", "abc").err


def test_revoke_rejects_an_empty_key_file(run: Run) -> None:
    Path("old.pub").touch()
    result = run("keys", "revoke", "bob", "--public", "old.pub", "--endpoints", DEAD_ENDPOINT)
    assert (result.code, "old.pub contains no public key" in result.err) == (exit_codes.USAGE, True)
