"""Time without a node counts toward expiry, but never more of it than has passed."""

import os
import signal
import subprocess
import sys
import time

import pytest

import lessor
from lessor.platforms import boot_id
from lessor.transport.local.downtime import format_note, measure_downtime_ns

from ..support.tiers import mostly_deep
from ..support.waiting import until


@pytest.mark.parametrize(
    ("noted", "now", "expected"),
    [
        (("a", 100), ("a", 130), 30),
        (("a", 100), ("b", 130), 130),
        (("a", 100), ("b", 30), 30),
        (("", 100), ("", 30), 30),
        (("", 100), ("", 130), 30),
        (("a", 100), ("", 130), 30),
        (("", 100), ("a", 130), 30),
        (("a", 100), ("a", 99), 0),
    ],
)
def test_the_downtime_is_a_lower_bound(noted, now, expected):
    assert measure_downtime_ns(format_note(5, *noted), 5, *now) == expected
    assert not any(measure_downtime_ns(format_note(5, *noted), slot, *now) for slot in (4, 6))


@pytest.mark.parametrize("note", [b"", b"5 1 a\n", bytes(96), b"\xff" * 96])
def test_a_damaged_note_proves_nothing(note):
    assert measure_downtime_ns(note, 5, "a", 10**15) == 0


def test_a_boot_id_that_a_container_has_mounted_proves_no_reboot(tmp_path, monkeypatch):
    (fake := tmp_path / "boot_id").write_text("made up\n")
    monkeypatch.setattr(boot_id, "_BOOT_ID", fake)
    assert boot_id.read_boot_id() == ""


@pytest.mark.parametrize("is_killed", mostly_deep([False, True]))
@pytest.mark.slow
def test_a_lease_ages_without_a_node_but_not_twice(directory, endpoint, is_killed):
    def stop():
        if is_killed:
            os.kill(directory.read_record().pid, signal.SIGKILL)
            until(lambda: not directory.is_running(), "the node is gone")
        else:
            directory.stop()

    def read_age():
        with lessor.connect(endpoint) as client:
            return 3600 - client.describe("job")[0].expires_in

    began = time.monotonic()
    with lessor.connect(endpoint) as client:
        client.acquire("job", ttl=3600, detached=True, auto_renew=False)
    stop()
    stopped = time.monotonic()
    until(lambda: time.monotonic() > stopped + 2, "time passes")
    assert 2 <= read_age() <= (time.monotonic() - began) * 1.01
    stop()
    assert 2 <= read_age() <= (time.monotonic() - began) * 1.01


def test_a_note_from_before_the_last_entry_ends_no_lease(directory, endpoint):
    with lessor.connect(endpoint) as client:
        client.ping()
        slot, _, boot = directory.clock_file.read_text().split(" ", 2)
        lease = client.acquire("job", ttl=600, detached=True, auto_renew=False)
    directory.stop()
    directory.clock_file.write_bytes(format_note(int(slot), boot.strip(), -(10**13)))  # as in a slow copy
    with lessor.connect(endpoint) as client:
        assert client.validate(lease.token)


@pytest.mark.slow
def test_a_time_namespace_that_is_ahead_ends_no_lease(directory, endpoint):
    unshare = ["unshare", *([] if os.geteuid() == 0 else ["--map-current-user"]), "--time", "--fork"]
    unshare += ["--boottime", "100000", "--monotonic", "50000"]
    if sys.platform != "linux" or subprocess.run([*unshare, "true"], capture_output=True, check=False).returncode:
        pytest.skip("needs time namespaces")
    with lessor.connect(endpoint) as client:
        lease = client.acquire("job", ttl=600, detached=True, auto_renew=False)
    directory.stop()
    ping = [sys.executable, "-m", "lessor", "ping", "--endpoints", endpoint]
    subprocess.run([*unshare, *ping], check=True, timeout=90)
    directory.stop()
    with lessor.connect(endpoint) as client:
        assert client.validate(lease.token)
