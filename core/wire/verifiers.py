"""Links the secret in a client's session file to its sessions and leases."""

import hashlib


def derive_verifier(secret: bytes) -> int:
    """Return what the service stores instead of a secret, so that a backup cannot report a death. It is never 0."""
    return int.from_bytes(hashlib.sha256(b"lessor death " + secret).digest()[:8]) >> 1 or 1
