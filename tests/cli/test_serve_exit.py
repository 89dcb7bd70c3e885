"""A node exits with a code that prevents a restart only if the cause cannot pass by itself."""

import errno

import pytest

from lessor.actors.errors import NodeHung
from lessor.cli.commands.serve_exit import choose_exit_code
from lessor.core.errors import BadRequest, Corrupt, ForeignDatabase, InvariantBroken
from lessor.platforms.fd_limits import NoDescriptors
from lessor.storage.failures import DirectoryInUse, StorageFailed, StorageForbidden
from lessor.transport.ports import AddressInUse


@pytest.mark.parametrize(
    ("kind", "at_startup", "later"),
    [
        (AddressInUse, 1, 1),
        (DirectoryInUse, 70, 70),
        (StorageFailed, 70, 70),
        (NodeHung, 70, 70),
        (NoDescriptors, 70, 70),
        (InvariantBroken, 70, 70),
        (MemoryError, 70, 70),
        (BadRequest, 2, 70),
        (Corrupt, 78, 78),
        (ForeignDatabase, 78, 78),
        (StorageForbidden, 78, 78),
    ],
)
def test_exit_codes(kind: type[BaseException], at_startup: int, later: int) -> None:
    assert [choose_exit_code(kind(), started=started) for started in (False, True)] == [at_startup, later]


@pytest.mark.parametrize(("number", "code"), [(errno.EIO, 70), (errno.ENFILE, 70), (errno.EACCES, 2)])
def test_an_unreadable_key_is_not_always_a_usage_error(number: int, code: int) -> None:
    error = BadRequest("cannot read the key")
    error.__context__ = OSError(number, "")
    assert choose_exit_code(error, started=False) == code
