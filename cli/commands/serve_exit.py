"""Chooses the exit code of a node that has failed, at startup or later.

A supervisor restarts a node on every code except `USAGE` and `NODE_UNUSABLE`. Those two are therefore reserved for
causes that cannot pass by themselves. When in doubt, restart: a node verifies its data on every start.
"""

import errno
from typing import Final

from ...core.errors import BadRequest, Corrupt, ForeignDatabase
from ...storage.failures import DirectoryInUse, StorageForbidden
from ...transport.ports import AddressInUse
from .. import exit_codes

_EXIT_CODES: Final = (
    (AddressInUse, exit_codes.FAILED),  # ports are freed, and addresses and DNS records appear late
    (DirectoryInUse, exit_codes.NODE_FAILED),  # the previous process, or a backup, will finish
    (Corrupt, exit_codes.NODE_UNUSABLE),
    (ForeignDatabase, exit_codes.NODE_UNUSABLE),
    (StorageForbidden, exit_codes.NODE_UNUSABLE),
    (BadRequest, exit_codes.USAGE),
)
"""The first match counts. Everything else may pass: a full, failing, hung or read-only disk or database, or a bug."""

_TRANSIENT_ERRNOS: Final = (errno.EIO, errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ESTALE)
"""A key or a store's module that cannot be read for one of these reasons is not a mistake in the configuration."""


def choose_exit_code(error: BaseException, *, started: bool) -> int:
    """Return the exit code for an error. Once the node has `started`, its options are known to be valid."""
    code = next((code for kind, code in _EXIT_CODES if isinstance(error, kind)), exit_codes.NODE_FAILED)
    cause = error.__context__
    if code == exit_codes.USAGE and (started or (isinstance(cause, OSError) and cause.errno in _TRANSIENT_ERRNOS)):
        return exit_codes.NODE_FAILED
    return code
