"""Claims for marks."""

from lessor.core.wire.commands import Claim, ClaimPermits
from lessor.core.wire.resources import COUNT, Resource

DAY_MS = 86_400_000


def once(*path, keep_ms=DAY_MS, wait_ms=0, ttl_ms=30_000):
    return Claim("default", (Resource(path),), "h", b"", ttl_ms, wait_ms, False, mark_ms=keep_ms, once=True)


def permit(*path, limit, cost=1, per_ms=1_000, wait_ms=0):
    return Claim("default", (Resource(path, COUNT, cost, limit),), "h", b"", 0, wait_ms, False, mark_ms=per_ms)


def mark(*path, keep_ms=DAY_MS, namespace="default"):
    return Claim(namespace, (Resource(path),), "h", b"", 0, 0, False, mark_ms=keep_ms)


def permits(*parts, wait_ms=0):
    """Combine the results of `permit`."""
    resources, windows_ms = zip(*[(part.resources[0], part.mark_ms) for part in parts], strict=True)
    return ClaimPermits("default", resources, "h", wait_ms, windows_ms)
