"""Keeps the clients of this process from hearing that a lease has ended, as if they were frozen until its release."""

from lessor.client.sansio.held_leases import HeldLeases


def miss_notices(monkeypatch):
    monkeypatch.setattr(HeldLeases, "on_gone", lambda *_: None)
    monkeypatch.setattr(HeldLeases, "apply_polled", lambda *_: None)
