"""Permits cannot use up the room that `once` needs, and no marks can use up that of locks and jobs (P10)."""

from dataclasses import replace
from itertools import count

import pytest

from lessor.core import limits
from lessor.core.state import snapshots
from lessor.core.wire import commands as c
from lessor.core.wire import versions
from lessor.core.wire.access import Allow
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.results import HELD, SessionOpened

from ....support.leases import check_consistent
from ....support.marks import mark, once, permit
from ....support.tiers import mostly_deep, mostly_slow
from ...support.quotas import Marked, claim, exceeded_quota

COUNT, BYTES = 50, 20_000
USES = {
    "permit": lambda name: permit(name, limit=1),
    "waiting permit": lambda _: permit("queue", limit=1, wait_ms=c.FOREVER),
    "once": once,
    "start": mark,
    "lock": claim,
}
COUNT_LIMITS, BYTE_LIMITS = ("key", "namespace"), ("bytes of key", "bytes of cluster")


class Limited(Marked):
    def __init__(self, limit, monkeypatch, version=versions.LATEST):
        super().__init__()
        self.state.header.version = version
        self.ann, self.names = self.open("ann").session, map("{:04}".format, count())
        monkeypatch.setattr(limits, "KEY_RESERVE_BYTES", 300)  # it would dwarf these limits
        {
            "key": lambda: self.set_quota("ann", 0, COUNT, 0),
            "namespace": lambda: self.run(c.CreateNamespace("default", c.NamespaceConfig(claims_max=COUNT))),
            "marks": lambda: monkeypatch.setattr(limits, "MARKS_MAX", COUNT),
            "claims": lambda: monkeypatch.setattr(limits, "CLAIMS_MAX", COUNT),
            "bytes of key": lambda: self.run(Allow("ann", b"", (), bytes_max=BYTES)),
            "bytes of cluster": lambda: monkeypatch.setattr(limits, "STATE_BYTES_MAX", BYTES),
        }[limit]()

    def ask(self, use):
        return self.execute_as("ann", USES[use](next(self.names)), self.ann)

    def fill(self, use):
        """Return how many calls succeed before one is refused."""
        for admitted in range(500):
            if exceeded_quota(result := self.ask(use)):
                check_consistent(self.state)
                return admitted
            if use == "once":
                self.execute_as("ann", c.Release(result.token, done=True), self.ann)
        raise AssertionError(f"nothing limits a {use}")


@pytest.mark.slow
@pytest.mark.parametrize("use", mostly_deep(mostly_slow(USES), keep=2))
@pytest.mark.parametrize("limit", COUNT_LIMITS + BYTE_LIMITS)
def test_each_use_alone_stops_where_it_did_without_reserves(limit, use, monkeypatch):
    assert Limited(limit, monkeypatch).fill(use) == Limited(limit, monkeypatch, versions.MARKS).fill(use) >= COUNT


@pytest.mark.slow
@pytest.mark.parametrize("limit", COUNT_LIMITS)
@pytest.mark.parametrize(
    "admitted",
    [
        {"permit": 50, "once": 5, "lock": 5, "start": 0},
        {"waiting permit": 50, "once": 5, "start": 3, "lock": 2},
        {"once": 50, "permit": 0, "start": 8, "lock": 2},
        {"start": 50, "permit": 0, "once": 0, "lock": 10},
        {"lock": 50, "permit": 0, "once": 0, "start": 0},
    ],
    ids=", ".join,
)
def test_the_reserves_of_a_count(limit, admitted, monkeypatch):
    service = Limited(limit, monkeypatch)
    assert {use: service.fill(use) for use in admitted} == admitted


@pytest.mark.parametrize("quota", [3, 10, 21])
def test_a_job_can_start_although_marks_fill_a_small_quota(quota, monkeypatch):
    service = Limited("key", monkeypatch)
    service.set_quota("ann", 0, quota, 0)
    assert service.fill("permit") == quota
    assert service.fill("once")
    assert not any(exceeded_quota(service.ask(use)) for use in ("lock", "start", "start"))


def test_the_reserves_of_the_marks_of_a_cluster(monkeypatch):
    service = Limited("marks", monkeypatch)
    assert [service.fill(use) for use in ("permit", "once", "start")] == [50, 5, 3]
    assert service.ask("lock").phase == HELD


def test_the_reserve_of_the_claims_of_a_cluster_is_only_for_waiting_permits(monkeypatch):
    service = Limited("claims", monkeypatch)
    assert [service.fill(use) for use in ("waiting permit", "lock")] == [51, 10]
    service = Limited("claims", monkeypatch)
    service.ask("permit")
    assert service.fill("lock") == 50


@pytest.mark.slow
@pytest.mark.parametrize("first", ["permit", "waiting permit"])
@pytest.mark.parametrize("limit", BYTE_LIMITS)
def test_the_reserves_of_a_size(limit, first, monkeypatch):
    service = Limited(limit, monkeypatch)
    size = service.state.context.size
    for use, share in ((first, 1), ("once", 1.1), ("start", 1.15), ("lock", 1.2)):
        assert service.fill(use)
        used = size.bytes_by_owner["ann"] if limit == "bytes of key" else size.total_bytes
        assert used == pytest.approx(share * BYTES, abs=500)


@pytest.mark.parametrize("limit", BYTE_LIMITS)
def test_a_new_client_can_lock_and_write_although_marks_fill_the_space(limit, monkeypatch):
    service = Limited(limit, monkeypatch)
    service.fill("permit")
    service.fill("once")
    monkeypatch.setattr(limits, "REPLIES_WHEN_FULL_MAX", 1)
    opened = service.open("ann")
    assert isinstance(opened, SessionOpened)
    lease = service.execute_as("ann", replace(claim("a"), data=b"data"), opened.session)
    write = c.PutRegister("default", ("a",), lease.token, c.ANY_VERSION, b"value")
    assert not exceeded_quota(service.execute_as("ann", write, opened.session))


@pytest.mark.parametrize("limit", [*COUNT_LIMITS, "marks", *BYTE_LIMITS])
def test_there_is_no_reserve_until_every_node_knows_it(limit, monkeypatch):
    service = Limited(limit, monkeypatch, versions.MARKS)
    service.fill("permit")
    assert service.fill("once") <= (limit in BYTE_LIMITS)  # a refusal is a smaller response than a permit


@pytest.mark.slow
@pytest.mark.parametrize("limit", [*COUNT_LIMITS, "marks", *BYTE_LIMITS])
def test_a_refusal_names_what_fills_the_space_and_the_command_that_frees_it(limit, monkeypatch):
    service = Limited(limit, monkeypatch)
    service.fill("permit")
    service.fill("permit")
    text = format_reason(service.ask("permit"))
    assert ("rate limits" if limit in BYTE_LIMITS else "50 permits of rate limits") in text
    assert "`lessor break NAME --marks --below --reason TEXT --namespace NAMESPACE`" in text


def test_the_largest_state_fits_in_a_snapshot():
    records = limits.STATE_BYTES_MAX * (100 + max(limits.RESERVE_PERCENTS) + limits.PERMIT_RESERVE_PERCENT) // 100
    sessions_and_responses = 350_000_000  # see `STATE_BYTES_MAX` and `REPLIES_WHEN_FULL_MAX`
    assert records + sessions_and_responses + 3 * snapshots.EVENTS_BYTES_MAX < limits.SNAPSHOT_BYTES_MAX
