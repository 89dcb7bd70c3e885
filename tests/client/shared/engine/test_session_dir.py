"""With a session directory, the death of a process frees its locks on a server, and nothing else does."""

import asyncio
import signal
import sys
import threading

import pytest

import lessor
from lessor.client.sansio.extensions import deaths
from lessor.core import limits
from lessor.core.wire.commands import ReportDeaths
from lessor.testing import Cluster
from lessor.transport.local.session_directory import SessionDirectory

from ....support.holders import kill, spawning
from ....support.nodes import running_node
from ....support.platforms import needs_linux
from ....support.upgrades import wait_for_upgrade
from ....support.waiting import until

pytestmark = needs_linux("the boot ID")

SHORT_SESSION = "client = lessor.connect(sys.argv[1], session_timeout=0.5, auto_ping=False); lease = hold()"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.setenv("LESSOR_SESSION_DIR", str(path := tmp_path / "run" / "lessor"))
    return path


@pytest.fixture
def spawn(namespace_url):
    with spawning(namespace_url) as spawn:
        yield spawn


@pytest.fixture
def remote(namespace_url):
    """A client on another host."""
    with lessor.connect(namespace_url, session_dir="") as client:
        yield client


@pytest.fixture
def is_free(namespace_url):
    """Ask as a restarted worker does, which reports all deaths before its first claim."""

    def is_free():
        with lessor.connect(namespace_url) as client:
            return client.try_acquire("job") is not None

    return is_free


def test_a_sibling_frees_the_lock_for_another_host_and_no_file_is_left(spawn, remote, namespace_url, folder):
    with lessor.connect(namespace_url) as sibling:
        sibling.acquire("other")
        holder = spawn()
        assert [path.stat().st_mode & 0o777 for path in (folder, *folder.glob("*.session"))] == [0o700, 0o600, 0o600]
        with remote.watch("job", since=remote.revision()) as watch:
            kill(holder)
            assert "died" in watch.next(60).why
        assert remote.try_acquire("job")
        until(lambda: len(list(folder.glob("*.session"))) == 1, "the dead client's file is gone")
    until(lambda: not list(folder.glob("*.session")), "the closed client's file is gone")
    until(lambda: "lessor-deaths" not in [thread.name for thread in threading.enumerate()], "its thread has ended")


@pytest.mark.slow
def test_a_lease_that_has_outlived_its_session_lasts_as_long_as_its_process(spawn, remote, is_free):
    holder = spawn(f"{SHORT_SESSION}; print(1, flush=True); input(); lease.renew()")
    until(lambda: not remote.describe("job")[0].session, "the session has timed out")
    assert not is_free()
    print(file=holder.stdin, flush=True)
    assert holder.stdout.readline() == "ready\n"
    assert not is_free()
    kill(holder)
    assert is_free()


@pytest.mark.slow
def test_an_idle_asyncio_client_takes_over_from_a_paused_one(spawn, remote, namespace_url):
    async def main():
        async with lessor.aio.connect(namespace_url, session_timeout=1800) as sibling:
            await (await sibling.acquire("other")).release()
            kill(holder)
            await asyncio.to_thread(remote.acquire, "job", timeout=60)

    paused, holder = spawn("lease = hold('paused')"), spawn()
    paused.send_signal(signal.SIGSTOP)
    asyncio.run(main())
    assert remote.describe("paused")


@pytest.mark.slow
@pytest.mark.parametrize(
    "action",
    [
        "if not os.fork(): hold('own'); client.close(); sys.exit()\nos.wait()",
        "os.execv('/bin/sh', ['sh', '-c', 'echo ready; cat'])",
    ],
    ids=["fork", "exec"],
)
def test_a_living_holder_keeps_its_lock(spawn, is_free, action):
    spawn(f"lease = hold()\n{action}")
    assert not is_free()


@pytest.mark.slow
def test_a_forked_child_does_not_keep_its_parents_lock(spawn, is_free):
    kill(spawn("lease = hold()\nif os.fork(): sys.stdin.read()"))
    assert is_free()


@pytest.mark.slow
def test_a_session_ticket_works_after_a_restart_and_the_next_death_counts(spawn, is_free):
    kill(first := spawn("lease = hold(); print(client.session_ticket())"))
    assert not is_free()
    kill(spawn(f"client = lessor.connect(sys.argv[1], session={first.said!r}); kept = client.recover(), hold('more')"))
    assert is_free()


@pytest.mark.slow
def test_lessor_lock_keeps_its_lock_for_its_command(spawn, is_free, namespace_url):
    command = [sys.executable, "-m", "lessor", "lock", "job", "--endpoints", namespace_url, "--ttl", "1h"]
    kill(spawn.command([*command, "--", "sh", "-c", "sleep 300 & echo ready; wait"]))
    assert not is_free()


def test_an_unusable_directory_gives_one_warning(is_free, folder, caplog):
    folder.parent.touch()
    assert is_free()
    assert is_free()
    until(lambda: caplog.records, "the warning")
    (message,) = caplog.messages
    assert str(folder) in message


def test_a_hung_directory_stops_no_lock(is_free, monkeypatch, caplog):
    answered = threading.Event()
    monkeypatch.setattr(deaths, "FIRST_SCAN_MS_MAX", 20)
    monkeypatch.setattr(SessionDirectory, "find_dead", lambda _: answered.wait() and {})
    try:
        assert is_free()
        until(lambda: "it has not responded yet" in caplog.text, "the warning")
    finally:
        answered.set()


@pytest.mark.parametrize("entry", [lessor.connect, lessor.aio.connect, lessor.configure])
@pytest.mark.parametrize("value", [True, b"/run", "a\0b"])
def test_anything_but_a_path_is_refused(entry, value):
    with pytest.raises(lessor.BadRequest, match="session_dir"):
        entry("tcp://127.0.0.1:1", session_dir=value)


@pytest.mark.slow
def test_the_dead_do_not_use_up_the_limit_on_sessions(monkeypatch):
    monkeypatch.setattr(limits, "SESSIONS_MAX", 1)
    with running_node() as node, spawning(node.endpoints) as spawn:
        holder = spawn()
        with lessor.connect(node.endpoints) as client, pytest.raises(lessor.ServiceBusy):
            client.try_acquire("job")
        kill(holder)
        with lessor.connect(node.endpoints) as client:
            assert client.try_acquire("job")


def test_a_session_ticket_voids_the_secret_in_the_file(namespace_url, remote, folder):
    with lessor.connect(namespace_url) as client:
        lease = client.acquire("job", ttl=3600)
        (secret,) = [path.read_bytes()[-16:] for path in folder.glob("*.session")]
        client.session_ticket()
        assert not list(folder.glob("*.session"))
        remote._execute(ReportDeaths((secret,)))
        lease.renew()


@pytest.mark.slow
def test_a_deleted_file_frees_nothing_and_gives_a_warning(namespace_url, is_free, folder, caplog):
    with lessor.connect(namespace_url) as client, client.lock("job", ttl=3600):
        next(folder.glob("*.session")).unlink()
        until(lambda: "has been deleted" in caplog.text, "the warning")
        assert not is_free()


@pytest.mark.slow
def test_a_client_whose_only_request_met_an_outage_reports_afterwards():
    with Cluster(1) as cluster, spawning(cluster.endpoints) as spawn:
        wait_for_upgrade([cluster.endpoints])
        kill(spawn())
        cluster.kill(1)
        successor = cluster.client(request_timeout=0.1)
        with pytest.raises(lessor.Unavailable):
            successor.describe("job")
        cluster.restart(1)
        assert cluster.client(session_dir="").acquire("job", timeout=60)


def test_the_web_gateway_keeps_no_file_because_its_holders_are_remote(node, folder):
    from lessor.web.clients import ClientPool

    async def main():
        async with ClientPool(node.endpoints)._connect("web") as client, client.lock("job"):
            assert not folder.exists()

    asyncio.run(main())
