"""Which files in a session directory prove a death, who looks for them, and what is cleaned up."""

import os
import shutil

import pytest

from lessor.platforms import file_systems
from lessor.transport.local import session_directory, session_files
from lessor.transport.local.session_directory import SessionDirectory

from ..support.platforms import needs_linux
from ..support.waiting import until

pytestmark = needs_linux("the boot ID")

FUSE = 0x65735546


@pytest.fixture
def join(tmp_path):
    files = []

    def join(cluster=1, key=b""):
        client = SessionDirectory(tmp_path, cluster, key)
        client.secret, client.path = os.urandom(16), tmp_path / client._own
        client.file = client.create_file(client.secret)
        files.append(client.file)
        return client

    yield join
    for file in files:
        file.close()


def die(client):
    client.file.close()
    until(lambda: session_files.read_unlocked(client.path), "no child is between fork and exec")
    return client


def test_every_doubt_counts_as_life_and_is_cleaned_up_when_old(join, tmp_path, monkeypatch):
    reporter, alive, copied, dead = join(), join(), join(), die(join())
    shutil.move(shutil.copy2(copied.path, tmp_path / "copy"), copied.path)
    die(join(cluster=2))
    die(join(cluster=2)).path.rename(dead.path.with_name(f"{dead._prefix}{0:016}.session"))
    os.truncate(cut := die(join()).path, cut.stat().st_size - 1)
    monkeypatch.setattr(session_directory, "read_boot_id", lambda: "another boot")
    die(join())
    (unrelated := tmp_path / "notes.session").touch()
    assert list(reporter.find_dead()) == [dead.secret]

    paths = set(tmp_path.iterdir())
    reporter.remove_leftovers()
    assert set(tmp_path.iterdir()) == paths
    for path in paths:
        os.utime(path, (0, 0))
    reporter.remove_leftovers()
    assert set(tmp_path.iterdir()) == {reporter.path, alive.path, dead.path, unrelated}


def test_a_file_system_that_ignores_locks_is_refused(join, tmp_path, monkeypatch):
    monkeypatch.setattr(session_files, "try_lock", lambda *_, **__: True)
    with pytest.raises(OSError, match="locks"):
        join()
    assert list(tmp_path.iterdir()) == []


def take_turn(client):
    if has_turn := client.has_turn():
        client.keep_turn()
    return has_turn


def test_one_client_of_each_key_scans_and_another_takes_over_from_it(join):
    clients = [join() for _ in range(10)] + [join(key=b"other")]
    while len(clients) > 2:
        rounds = [[client for client in clients if take_turn(client)] for _ in range(3)]
        assert rounds == [[clients[0], clients[-1]]] * 3
        del clients[0]


def test_a_client_that_cannot_finish_its_report_holds_up_nobody(join):
    assert all(join().has_turn() for _ in range(3))


def test_a_restored_copy_of_a_withdrawn_file_proves_nothing(join):
    reporter, holder = join(), join()
    copy = holder.path.read_bytes()
    holder.file.withdraw()
    holder.path.write_bytes(copy)  # ext4 reuses a free inode at once
    assert reporter.find_dead() == {}


def test_a_file_system_whose_locks_are_in_doubt_gets_no_file_and_no_scan(join, tmp_path, monkeypatch):
    reporter, dead = join(), die(join())
    monkeypatch.setattr(file_systems, "read_type", lambda _: FUSE)
    with pytest.raises(OSError, match="FUSE"):
        join()
    assert set(tmp_path.iterdir()) == {reporter.path, dead.path}
    assert reporter.find_dead() == {}
