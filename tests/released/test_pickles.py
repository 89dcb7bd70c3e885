"""A pickle names an error's class by its module. Task queues pass such pickles between different releases."""

import pickle

import pytest

MODULES = {
    "actors.errors": "NodeHung NodeNotReady",
    "client.errors": "AcquireCancelled AcquireTimeout CannotGrow ClientClosed DeadlockDetected DirectoryUnusable "
    "KeyRefused LeaseLost LimitDiffers LockMisused NamespaceExists NamespaceInUse NoSuchNamespace NoSuchSemaphore "
    "NotAllowed NotCovered NotHeldError OutOfSequence Refused SemaphoreExists SemaphoreInUse ServiceBusy "
    "SessionExpired SessionStolen TransactionDeclined Unavailable VersionConflict WrongKey",
    "client.holders": "ClaimDenied",
    "client.sansio.search": "ClusterTooOld",
    "client.shared.recipes": "GroupNotEmpty LeadershipChanged MemberExists NoSuchGroup",
    "core.errors": "BadRequest Corrupt ForeignDatabase InvariantBroken LessorError Malformed",
    "fencing.confirm": "PoisonedFence TokenNotHeld",
    "fencing.connections": "NoTransaction",
    "fencing.driver_errors": "StaleSnapshot",
    "fencing.gate": "GuardBusy StaleToken",
    "storage.failures": "DirectoryInUse StorageFailed StorageForbidden",
    "transport.fd_limits": "NoDescriptors",
    "transport.ports": "AddressInUse AddressNotLocal",
}


@pytest.mark.parametrize("module", MODULES)
def test_an_error_is_read_and_written_under_its_released_module(module):
    for name in MODULES[module].split():
        reference = f"clessor.{module}\n{name}\n".encode()  # the GLOBAL opcode of protocol 0
        assert pickle.dumps(pickle.loads(reference + b"."), protocol=0).startswith(reference)
