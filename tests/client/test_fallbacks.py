"""The client carries on when a listener, a thread or a setting fails."""

import lessor
from lessor.client.shared import client_ref
from lessor.client.shared.engine import local
from lessor.client.shared.engine.presence import LocalPresence
from lessor.client.shared.notify import run_inline
from lessor.client.shared.settings import location as settings

from ..support.fake_service import World


def test_a_listener_on_a_closed_loop_does_not_stop_the_others():
    def wake_on_closed_loop():
        raise RuntimeError("Event loop is closed")

    called = []
    for listener in (wake_on_closed_loop, lambda: called.append(True)):
        run_inline(listener)
    assert called == [True]


def test_a_lookup_that_gets_no_thread_is_tried_again(tmp_path, monkeypatch):
    def refuse(*_):
        raise RuntimeError("can't start new thread")

    lookup, started = local.Lookup(tmp_path), []
    monkeypatch.setattr(local.native, "start_thread", refuse)
    lookup.start(None)
    assert not lookup.is_pending
    monkeypatch.setattr(local.native, "start_thread", lambda *args: started.append(args))
    lookup.start(None)
    assert (lookup.is_pending, len(started)) == (True, 1)


def test_bad_settings_of_the_default_client_do_not_affect_another_client(monkeypatch):
    monkeypatch.setattr(settings, "_configured", settings.Settings())
    monkeypatch.setenv("LESSOR_ENDPOINTS", "lessor://127.0.0.1:1/one")
    monkeypatch.setenv("LESSOR_NAMESPACE", "another")
    assert lessor.connect("lessor://127.0.0.1:1/another").namespace == "another"
    assert lessor.connect(namespace="mine").namespace == "mine"
    client_ref.drop_outdated_clients()


def test_a_client_of_a_local_node_without_a_folder_for_sessions_carries_on_silently(tmp_path, caplog):
    """The directory may have been deleted."""
    world = World()
    client = world.client()
    world.finish(client.acquire())
    LocalPresence(tmp_path, client.protocol).update()
    assert (list(tmp_path.iterdir()), caplog.records) == ([], [])
