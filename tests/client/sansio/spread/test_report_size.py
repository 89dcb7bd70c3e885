"""A report stays small whatever the names, so that the planner can read all members at once."""

from dataclasses import replace

import pytest

from lessor.client.sansio.spread.formats import REPLICAS_MAX, SHARDS_MAX, Failures, MemberData, Paths, Phase
from lessor.client.sansio.spread.report_size import shorten
from lessor.core.wire.codec import INT_MAX
from lessor.core.wire.commands import Claim, Describe
from lessor.core.wire.resources import Mode, Resource

from ....support.tiers import mostly_deep
from .fleet import PATHS, Fleet

LARGEST = Failures(SHARDS_MAX, INT_MAX, "E" * 1000, ("s" * 200,) * 3)


def encode(report):
    return MemberData(b"111111", Phase.READY, SHARDS_MAX, bytes(16), 2, report).encode()


def test_a_report_that_fits_is_unchanged():
    report = Failures(1, 1, "E" * 150, ("news", "7"))
    assert shorten(report, PATHS) == report


@pytest.mark.parametrize("error", ["", "OSError", "E" * 1000, "错" * 300])
@pytest.mark.parametrize("shard", [("a" * 250,), ("🔒" * 60, "é"), ("abcdefg",) * 30, ("a",) * 200])
def test_long_names_are_shortened_visibly(error, shard):
    report = shorten(replace(LARGEST, error=error, shard=shard), PATHS)
    assert 240 < len(encode(report)) < 256
    for short, full in (report.error, error), ("/".join(report.shard), "/".join(shard)):
        assert short == full or (short.endswith("…") and full.startswith(short[:-1]) and len(short) > 10)


@pytest.mark.slow
@pytest.mark.parametrize("root_bytes", mostly_deep([5, 390, 500, 595], keep=2))
def test_the_largest_members_fit_in_one_response(root_bytes):
    paths, fleet = Paths(("r" * (root_bytes // 5),) * 5), Fleet()
    data, client = encode(shorten(LARGEST, paths)), fleet.client()
    claim = Claim("default", (Resource(paths.members, Mode.READ),), "h" * 255, data, 30_000, 0, detached=False)
    for _ in range(REPLICAS_MAX):
        fleet.finish(client.begin(lambda done: client.protocol.acquire(claim, on_done=done)))
    pages = []
    fleet.finish(
        client.begin(
            lambda done: client.protocol.call(
                Describe("default", paths.members), on_done=lambda page: done(pages.append(page) or page)
            )
        )
    )
    assert (len(pages[0].claims), pages[0].cursor) == (REPLICAS_MAX, 0)
