"""Responses with maximum-length names can be decoded by a client, from a snapshot and from disk."""

from typing import Any

import pytest

from lessor.core import limits
from lessor.core.errors import BadRequest
from lessor.core.state.machine import StateMachine
from lessor.core.wire.codec import decode, encode
from lessor.core.wire.commands import (
    Claim,
    CreateNamespace,
    CreateSemaphore,
    DeleteSemaphore,
    DropNamespace,
    HeldBy,
    NamespaceConfig,
    PutRegister,
    Transact,
    UpdateSemaphore,
)
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import Declined, Failed, truncate_detail
from lessor.core.wire.validation import check_operation

from ..support.leases import StateDriver

SEGMENT = "ß" * (limits.NAME_BYTES_MAX // 2)
LONG = (SEGMENT,) * (limits.PATH_BYTES_MAX // limits.NAME_BYTES_MAX - 1)
SPACE = "ä" * (limits.NAMESPACE_BYTES_MAX // 2)
HOLDER = "\\" * limits.HOLDER_BYTES_MAX

REFUSED: dict[str, Any] = {
    "a semaphore that is not there is updated": UpdateSemaphore("default", LONG, b""),
    "a semaphore that is not there is deleted": DeleteSemaphore("default", LONG, force=False),
    "a semaphore that is there is made": CreateSemaphore("default", ("s", *LONG), 2, b""),
    "a semaphore that is in use is deleted": DeleteSemaphore("default", ("s", *LONG), force=False),
    "a name that is held is made a semaphore": CreateSemaphore("default", ("h", *LONG), 2, b""),
    "a register that the grant does not cover is written": PutRegister("default", LONG, 1, 0, b""),
    "a namespace that was not made is dropped": DropNamespace(SPACE, force=False),
    "a check of a transaction does not hold": Transact((HeldBy("default", LONG, HOLDER),), ()),
    "a step of a transaction cannot be carried out": Transact((), (UpdateSemaphore("default", LONG, b""),)),
}


def held(*resources: Resource) -> Claim:
    return Claim("default", resources, HOLDER, b"", 60_000, 0, detached=False)


@pytest.mark.parametrize("operation", REFUSED.values(), ids=REFUSED)
def test_p11_refusals_with_the_longest_names_can_be_decoded(operation: Any) -> None:
    leases = StateDriver()
    anna = leases.session(timeout_ms=600_000)
    leases.execute(anna, held(Resource(("h", *LONG))))
    leases.execute(anna, CreateSemaphore("default", ("s", *LONG), 2, b""))
    leases.execute(anna, held(Resource(("s", *LONG), Mode.COUNT, 1)))
    check_operation(operation)
    response = leases.execute(anna, operation)
    assert isinstance(response, Failed | Declined)
    assert decode(encode(response)) == response
    # the response is cached for retries, so it ends up in every saved form of the state
    snapshot = leases.state.snapshot()
    assert StateMachine.restore(snapshot).snapshot() == snapshot


def test_p11_the_refusal_of_a_namespace_with_the_longest_name_can_be_decoded() -> None:
    leases = StateDriver()
    anna = leases.session()
    leases.execute(anna, CreateNamespace(SPACE, NamespaceConfig()))
    response = leases.execute(anna, CreateNamespace(SPACE, NamespaceConfig()))
    assert isinstance(response, Failed)
    assert decode(encode(response)) == response


def test_a_message_is_truncated_only_when_needed_and_on_a_character_boundary() -> None:
    for extra in range(4):
        fits = "a" * (limits.DETAIL_BYTES_MAX - 4 * extra) + "🙂" * extra
        assert truncate_detail(fits) == fits
        cut = truncate_detail("a" * extra + "🙂" * limits.DETAIL_BYTES_MAX)
        assert limits.DETAIL_BYTES_MAX - 4 < len(cut.encode()) <= limits.DETAIL_BYTES_MAX
        assert cut.endswith("🙂…")


def test_p10_a_transaction_too_large_for_a_log_entry_is_refused() -> None:
    def puts(count: int, size: int) -> Transact:
        return Transact((), tuple(PutRegister("default", (str(at),), 1, 0, bytes(size)) for at in range(count)))

    room = limits.TRANSACTION_BYTES_MAX - len(encode(puts(4, 0))) - 4 * 4
    check_operation(puts(4, room // 4))
    with pytest.raises(BadRequest, match=f"a transaction must have at most {limits.TRANSACTION_BYTES_MAX} bytes, got"):
        check_operation(puts(4, room // 4 + 10))
