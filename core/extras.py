"""Distinguishes a missing extra from other import errors."""

from typing import Final

SERVER_PACKAGES: Final = frozenset({"pykka", "prometheus_client", "sqlite_utils"})
"""The packages that the `lessor[server]` extra adds to the base install."""


def is_server_extra_missing(error: ModuleNotFoundError) -> bool:
    """Return whether installing the server extra would provide the missing module."""
    return str(error.name).partition(".")[0] in SERVER_PACKAGES
