"""After `start_watching`, a process that has nothing to lock reports the deaths in its session directory."""

import threading

import pytest

import lessor
from lessor.client.shared import client_ref
from lessor.client.shared.settings.location import store_settings

from ...support.holders import kill, spawning
from ...support.platforms import needs_linux
from ...support.sockets import free_port


@pytest.fixture(autouse=True)
def default_clients(monkeypatch):
    monkeypatch.setattr(client_ref, "_pool", pool := {})
    yield pool
    store_settings(None)
    for client in pool.values():
        client.close()


@needs_linux("the boot ID")
def test_it_frees_a_lock_for_another_host(namespace_url, tmp_path, monkeypatch):
    monkeypatch.setenv("LESSOR_SESSION_DIR", str(tmp_path))
    lessor.configure(namespace_url)
    lessor.start_watching()
    with spawning(namespace_url) as spawn, lessor.connect(namespace_url, session_dir="") as remote:
        kill(spawn())
        assert remote.acquire("job", timeout=60)


def test_it_does_not_wait_for_the_service_and_can_be_repeated(tmp_path, default_clients):
    lessor.configure(f"127.0.0.1:{free_port()}", request_timeout=3600, session_dir=tmp_path)
    lessor.start_watching()
    lessor.start_watching()
    assert len(default_clients) == 1


def test_it_does_nothing_without_a_session_directory(tmp_path, monkeypatch):
    threads = set(threading.enumerate())
    lessor.start_watching()  # not even endpoints are needed
    monkeypatch.setenv("LESSOR_SESSION_DIR", str(tmp_path / "sessions"))
    with pytest.raises(lessor.BadRequest, match="LESSOR_ENDPOINTS"):
        lessor.start_watching()
    lessor.configure(f"127.0.0.1:{free_port()}", session_dir="")
    lessor.start_watching()
    lessor.configure(f"local:{tmp_path / 'locks'}")
    lessor.start_watching()
    assert set(threading.enumerate()) <= threads
    assert list(tmp_path.iterdir()) == []
