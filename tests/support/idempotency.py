"""Claims with idempotency keys, and the registers in which 0.15.0 recorded such keys."""

import hashlib
import json

from lessor.core.wire.commands import Claim, ClaimWithKey
from lessor.core.wire.resources import Mode, Resource


def digest(text):
    return hashlib.sha256(text.encode()).digest()


def keyed(key, name="x", *, wait_ms=0, ttl_ms=60_000, namespace="default", mode=Mode.WRITE):
    path = (name,) if isinstance(name, str) else name
    claim = Claim(namespace, (Resource(path, mode),), "cron", b"", ttl_ms, wait_ms, True)
    return ClaimWithKey(digest(key), digest(f"{namespace} {path} {ttl_ms} {int(mode)}"), claim)


def list_register_places(key: bytes, namespace="default"):
    """Return where a server with, and one without, rights on `lessor-web` has recorded a key."""
    return [("lessor-web", ("idempotency", key.hex())), (namespace, (".idempotency", str(int.from_bytes(key[:16]))))]


def make_register_data(fingerprint: bytes, token, time):
    return json.dumps({"fingerprint": fingerprint.hex(), "marker": 7, "time": time, "token": token}).encode()
