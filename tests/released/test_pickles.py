"""A pickle names an error's class by its module. Task queues pass such pickles between different releases."""

import pickle

import pytest

import lessor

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


def test_a_taken_port_raises_the_released_class():
    with lessor.embedded() as node, pytest.raises(lessor.LessorError) as taken:
        lessor.embedded(port=int(node.endpoints.rpartition(":")[2]))
    assert type(taken.value).__name__ == "AddressInUse"


@pytest.mark.parametrize("module", MODULES)
def test_an_error_is_read_and_written_under_its_released_module(module):
    for name in MODULES[module].split():
        reference = f"clessor.{module}\n{name}\n".encode()  # the GLOBAL opcode of protocol 0
        assert pickle.dumps(pickle.loads(reference + b"."), protocol=0).startswith(reference)
