"""Key files: permissions, validation, and that errors never reveal a key."""

import errno
import logging
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
import zmq

from lessor.core.errors import BadRequest
from lessor.transport.security.keys import (
    Identity,
    KeyDirectory,
    make_key,
    read_client_credentials,
    read_private,
    read_public,
)

from ..support.platforms import needs_linux


@pytest.fixture
def keys(tmp_path: Path) -> Path:
    for name in ("service", "node-1", "alice"):
        make_key(tmp_path, name)
    return tmp_path


def test_only_the_owner_can_read_a_private_file(keys: Path) -> None:
    before = os.umask(0)
    try:
        private, public = make_key(keys, "bob")
    finally:
        os.umask(before)
    assert private.stat().st_mode & 0o777 == 0o600
    assert public not in private.read_text()
    assert (keys / "bob.pub").read_text().split() == [public]
    assert sorted(path.name for path in keys.iterdir() if "bob" in path.name) == ["bob.key", "bob.pub"]


def test_a_private_file_that_others_can_read_is_refused(keys: Path, caplog: pytest.LogCaptureFixture) -> None:
    file = keys / "alice.key"
    file.chmod(0o640)
    with caplog.at_level(logging.WARNING):
        assert read_client_credentials(file).name == "alice"
    assert "is readable by its group" in caplog.text
    file.chmod(0o604)
    with pytest.raises(BadRequest, match=f"is world-readable; run: chmod 600 {file}"):
        read_client_credentials(file)


def test_a_public_file_is_not_mistaken_for_a_readable_private_one(keys: Path) -> None:
    with pytest.raises(BadRequest, match=r"is a public key; use the private key, .*alice\.key"):
        read_client_credentials(keys / "alice.pub")


def test_a_key_is_not_overwritten_unless_requested(keys: Path) -> None:
    before = (keys / "alice.pub").read_text()
    with pytest.raises(BadRequest, match=r"'alice'.*--replace"):
        make_key(keys, "alice")
    assert (keys / "alice.pub").read_text() == before
    _, new = make_key(keys, "alice", replace=True)
    assert (keys / "alice.pub").read_text() == f"{new}\n{before}"


@pytest.mark.parametrize("name", ["", "-x", "../x", "a/b", "a b", "ä", "x" * 65, ".hidden"])
def test_invalid_key_name_is_refused(tmp_path: Path, name: str) -> None:
    with pytest.raises(BadRequest, match="a key name must be 1 to 64"):
        make_key(tmp_path, name)
    assert not list(tmp_path.iterdir())


def test_a_client_needs_the_key_of_the_service(tmp_path: Path) -> None:
    with pytest.raises(BadRequest, match="`lessor keys new service --keys "):
        make_key(tmp_path, "alice")
    _, service = make_key(tmp_path / "there", "service")
    private, _ = make_key(tmp_path, "alice", services=[service])
    assert len(read_client_credentials(private).service_keys) == 1
    with pytest.raises(BadRequest, match="lacks the service's public key"):
        read_client_credentials(tmp_path / "there/service.key")


def test_errors_never_reveal_file_contents(keys: Path) -> None:
    file = keys / "alice.key"
    secret = next(line.split()[1] for line in file.read_text().splitlines() if line.startswith("secret"))
    assert secret not in repr(read_private(file))
    assert str(read_private(file).secret) not in repr(read_private(file))
    for text in (
        secret,
        f"name alice\nsecret {secret}0",
        f"name alice\nsecret {secret}\nservice {secret[1:]}",
        "ä",
        "",
    ):
        file.write_text(text)
        with pytest.raises(BadRequest) as caught:
            read_private(file)
        assert secret[1:10] not in str(caught.value)
    with pytest.raises(BadRequest, match="cannot read the key"):
        read_private(keys / "nobody.key")


@pytest.mark.parametrize(
    ("missing", "reason"),
    [
        ("service.key", "no private key 'service'; create it with `lessor keys new service --keys "),
        ("node-1.key", "no private key 'node-1'; create it with `lessor keys new node-1 --keys "),
        ("node-1.pub", "no public key for node 1"),
    ],
)
def test_a_node_says_which_key_is_missing(keys: Path, missing: str, reason: str) -> None:
    (keys / missing).unlink()
    with pytest.raises(BadRequest, match=reason):
        KeyDirectory(keys, 1, [1])


def test_a_damaged_public_file_makes_only_its_own_keys_invalid(keys: Path, caplog: pytest.LogCaptureFixture) -> None:
    directory = KeyDirectory(keys, 1, [1])
    alice, node = (
        read_client_credentials(keys / "alice.key").public.decode(),
        read_client_credentials(keys / "node-1.key").public.decode(),
    )
    assert (directory.identify(alice, client=True), directory.identify(alice, client=False)) == (
        Identity("alice"),
        None,
    )
    assert (directory.identify(node, client=True), directory.identify(node, client=False)) == (None, Identity("node-1"))
    (keys / "alice.pub").write_text("nonsense")
    directory.refresh()
    assert "each line of" in caplog.text
    assert directory.identify(alice, client=True) is None
    assert directory.identify(node, client=False) == Identity("node-1")
    assert directory.revocations == 1


def test_error_reports_a_zeromq_build_without_curve(keys: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(zmq, "has", lambda feature: feature != "curve")
    with pytest.raises(BadRequest, match="CURVE"):
        read_client_credentials(keys / "alice.key")


def are_accepted(directory: KeyDirectory, *public: str) -> list[bool]:
    directory.refresh()
    return [directory.identify(key, client=True) is not None for key in public]


def public_key(private: Path) -> str:
    return read_private(private).public.decode()


@pytest.mark.parametrize(
    ("make", "reason"),
    [
        (lambda path: path.symlink_to("gone"), "it is a broken symlink"),
        (lambda path: path.symlink_to(path.name), "cannot read the key"),
        (os.mkfifo, "is not a regular file"),
        (Path.mkdir, "is not a regular file"),
        (lambda path: path.write_bytes(b"\xff"), "is not a key file"),
    ],
)
def test_a_bad_file_is_logged_once_and_affects_no_other(
    make: Callable[[Path], object], reason: str, keys: Path, caplog: pytest.LogCaptureFixture
) -> None:
    alice = public_key(keys / "alice.key")
    make(keys / "bad.pub")
    directory = KeyDirectory(keys, 1, [1])
    assert are_accepted(directory, alice) == [True]
    (keys / "alice.pub").unlink()
    bob = public_key(make_key(keys, "bob")[0])
    assert are_accepted(directory, alice, bob) == [False, True]
    assert (caplog.text.count(reason), caplog.text.count("bad.pub")) == (1, 1)


@pytest.mark.parametrize(
    "name", ["a" * 65, "é" * 33, pytest.param("latin\udce9", marks=needs_linux("file names that are not UTF-8"))]
)
def test_key_name_that_cannot_be_stored_in_the_log_is_refused(name: str, keys: Path, caplog) -> None:
    alice = public_key(keys / "alice.key")
    (keys / "alice.pub").rename(keys / f"{name}.pub")
    assert are_accepted(KeyDirectory(keys, 1), alice) == [False]
    assert "rename the file" in caplog.text


def test_a_key_is_valid_only_while_the_file_behind_its_link_exists(keys: Path) -> None:
    alice, target = public_key(keys / "alice.key"), keys / "target"
    (keys / "alice.pub").rename(target)
    (keys / "alice.pub").symlink_to(target)
    directory = KeyDirectory(keys, 1)
    target.rename(keys / "away")
    assert (are_accepted(directory, alice), directory.revocations) == ([False], 1)
    (keys / "away").rename(target)
    assert are_accepted(directory, alice) == [True]


def test_descriptor_shortage_neither_revokes_nor_extends_a_key(keys: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    alice, bob = public_key(keys / "alice.key"), public_key(make_key(keys, "bob")[0])
    directory = KeyDirectory(keys, 1)
    carl = public_key(make_key(keys, "carl")[0])
    with monkeypatch.context() as patch:
        patch.setattr(Path, "open", fail)
        assert are_accepted(directory, alice, bob, carl) == [True, True, False]
        patch.setattr(Path, "iterdir", fail)
        (keys / "bob.pub").unlink()
        assert are_accepted(directory, alice, bob, carl) == [True, False, False]
    assert are_accepted(directory, alice, bob, carl) == [True, False, True]


def test_a_directory_that_disappears_is_logged(keys: Path, caplog: pytest.LogCaptureFixture) -> None:
    alice, directory = public_key(keys / "alice.key"), KeyDirectory(keys, 1)
    shutil.rmtree(keys)
    assert are_accepted(directory, alice) == [False]
    assert f"cannot scan {keys} for new keys" in caplog.text


def test_overwritten_key_is_noticed_despite_an_unchanged_mtime(keys: Path) -> None:
    """`cp -p` and `rsync --inplace` can do this, and all public key files have the same size."""
    alice, directory, file = public_key(keys / "alice.key"), KeyDirectory(keys, 1), keys / "alice.pub"
    before = file.stat()
    file.write_text("0" * 64 + "\n")
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert are_accepted(directory, alice) == [False]


@pytest.mark.parametrize("copy", ["a-copy.pub", "z-copy.pub"])
def test_a_key_in_two_files_is_logged(copy: str, keys: Path, caplog: pytest.LogCaptureFixture) -> None:
    shutil.copy(keys / "node-1.pub", keys / copy)
    assert KeyDirectory(keys, 1).identify(public_key(keys / "node-1.key"), client=False) == Identity("node-1")
    assert "it stays valid until both are deleted" in caplog.text


def test_only_a_node_without_state_needs_the_keys_of_all_members(keys: Path, caplog: pytest.LogCaptureFixture) -> None:
    directory = KeyDirectory(keys, 1)
    directory.require_member_keys([1])
    assert not caplog.text
    with pytest.raises(BadRequest, match="no public key for node 2"):
        directory.require_member_keys([1, 2])
    directory.require_member_keys([1, 2], has_state=True)
    assert "(node-2.pub); copy it there unless that node was removed" in caplog.text


def test_new_key_trusts_the_current_service_key_but_not_a_retired_one(
    keys: Path, caplog: pytest.LogCaptureFixture
) -> None:
    make_key(keys / "next", "service")[0].replace(keys / "service.key")
    assert read_client_credentials(make_key(keys, "carl")[0]).service_keys == (
        read_private(keys / "service.key").public,
    )
    KeyDirectory(keys, 1)
    assert "service.pub does not match" in caplog.text
    assert "node-1.key lacks the line `service " in caplog.text


def test_a_key_made_during_a_rotation_trusts_both_keys_of_the_service(keys: Path) -> None:
    old = read_private(keys / "service.key").public
    new = read_private(make_key(keys, "service", replace=True)[0]).public
    assert read_client_credentials(make_key(keys, "carl")[0]).service_keys == (new, old)


def test_node_warns_if_its_own_public_key_file_is_outdated(keys: Path, caplog: pytest.LogCaptureFixture) -> None:
    old = (keys / "node-1.pub").read_text()
    make_key(keys, "node-1", replace=True)
    (keys / "node-1.pub").write_text(old)
    KeyDirectory(keys, 1)
    assert "node-1.pub does not match" in caplog.text


def test_a_new_key_replaces_no_link_or_pipe(keys: Path) -> None:
    (keys / "bob.pub").symlink_to("target")
    with pytest.raises(BadRequest, match="has a key named 'bob'"):
        make_key(keys, "bob")
    _, public = make_key(keys, "bob", replace=True)
    assert ((keys / "bob.pub").is_symlink(), (keys / "target").read_text()) == (True, f"{public}\n")
    os.mkfifo(keys / "carl.key")
    with pytest.raises(BadRequest, match="is not a regular file"):
        make_key(keys, "carl", replace=True)
    assert (keys / "carl.key").is_fifo()


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_key_files_may_be_edited_on_windows(encoding: str, keys: Path) -> None:
    private, public = keys / "alice.key", keys / "alice.pub"
    before = read_private(private), read_public(public)
    for path in (private, public):
        path.write_text(f"{path.read_text()}# für Jörg\n", encoding=encoding, newline="\r\n")
    assert (read_private(private), read_public(public)) == before
