"""Distinguishes a missing extra from other import errors, and says how to install it."""

from typing import Final

SERVER_PACKAGES: Final = frozenset({"pykka", "prometheus_client", "sqlite_utils"})
"""The packages that the `lessor[server]` extra adds to the base install."""


def is_server_extra_missing(error: ModuleNotFoundError) -> bool:
    """Return whether installing the server extra would provide the missing module."""
    return str(error.name).partition(".")[0] in SERVER_PACKAGES


def explain_install(extra: str) -> str:
    """Say how to add an extra. lessor is not on PyPI, so `pip install lessor` could fetch an unrelated package."""
    return (
        f'install lessor again with [{extra}]: pip install ".[{extra}]" in a clone, "FILE.whl[{extra}]" for a wheel, '
        f'or "lessor[{extra}] @ git+URL"'
    )
