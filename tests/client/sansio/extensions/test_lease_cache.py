"""The local queue of the blocks that share a cached lease."""

from lessor.client.sansio.extensions.lease_cache import LeaseCache, Turn

from ....support.fake_service import World


def test_leaving_twice_does_not_end_the_next_turn() -> None:
    """An interrupted cleanup is repeated."""
    cache: LeaseCache[object] = LeaseCache(World().client().protocol, idle_ms=1, tenure_ms=1, run_soon=lambda _: None)
    first, second = Turn(), Turn()
    cache.join(first)
    cache.join(second)
    for _ in range(2):
        cache.leave(first, 0)
        assert cache.first is second
