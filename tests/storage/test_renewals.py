"""Leases that are renewed together are saved in one row, and loaded with their true deadlines (P1, P4, P10)."""

import random

import pytest

from lessor.core import limits
from lessor.core.state.persistence.saving import clear_changes, take_changes
from lessor.core.wire import versions
from lessor.core.wire.commands import Pin, RenewMany, Unpin
from lessor.core.wire.events import expand_runs
from lessor.storage.directory import DataDirectory

from ..support.leases import StateDriver
from .lease_tables import load
from .stores import on_each_store


def test_renewal_of_the_same_leases_changes_one_row() -> None:
    leases = StateDriver(version=versions.LATEST)
    session = leases.session()
    tokens = tuple(leases.claim(session, f"n{number}", ttl_ms=1000).token for number in range(20))
    for regrouped in ((tokens,), (tokens,), (tokens[:5], tokens[5:]), (tokens[:9], tokens[9:])):
        clear_changes(leases.state)
        leases.advance(100)
        for group in regrouped:
            leases.execute(session, RenewMany(group, 1000, session, 0))
        assert not take_changes(leases.state, 100)["claims"]
        assert len(leases.state.claims.renewals) == len(regrouped)


@pytest.mark.slow
@on_each_store
def test_saved_deadlines_and_events_survive_any_regrouping(directory: DataDirectory, monkeypatch) -> None:
    monkeypatch.setattr(limits, "EVENTS_RETAINED", 25)
    rng, leases = random.Random(5), StateDriver(version=versions.LATEST)
    session = leases.session(600_000)
    with directory.open_lease_tables() as tables:
        tables.replace(leases.state)
        for step in range(400):
            leases.advance(rng.choice((0, 10, 60)))
            tokens, roll, path = list(leases.state.claims.by_token), rng.random(), (f"n{rng.randrange(12)}",)
            if roll < 0.3 or not tokens:
                leases.claim(session, path[0], ttl_ms=1000)
            elif roll < 0.55:
                group = tokens if roll < 0.4 else rng.sample(tokens, rng.randint(1, len(tokens)))
                leases.execute(session, RenewMany(tuple(group), 1000, session, 0))
            elif roll < 0.65:
                leases.release(session, rng.choice(tokens))
            elif roll < 0.7:
                leases.renew(session, rng.choice(tokens), rng.choice((0, 1500)))
            elif roll < 0.75:
                leases.execute(session, rng.choice((Pin, Unpin))("default", path, "e"))
            elif roll < 0.85:
                tables.save_partial(leases.state, rng.choice((1, 3)))
            else:
                tables.save(leases.state)
                loaded = tables.load() if roll < 0.9 else load(directory)
                assert loaded.snapshot() == leases.state.snapshot(), f"step {step}"
                assert list(expand_runs(loaded.history.after(0)))[-25:] == leases.events[-25:]
                if roll < 0.9:  # continue as a restarted node
                    leases.state = loaded
            renewals = leases.state.claims.renewals.records()
            assert sum(len(renewal.claims) for renewal in renewals) <= 2 * leases.state.held
        leases.release_everything()
        assert not leases.state.claims.renewals
