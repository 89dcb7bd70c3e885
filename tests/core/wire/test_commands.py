"""Operation validation: values up to each limit are accepted, and the error for a larger one names the limit."""

import re
import typing
from dataclasses import replace
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.errors import BadRequest, LessorError, Malformed
from lessor.core.wire.access import Allow
from lessor.core.wire.codec import INT_MAX, decode, encode
from lessor.core.wire.commands import (
    FOREVER,
    KEEP,
    AlterNamespace,
    Amend,
    AttachSession,
    Break,
    Cancel,
    Claim,
    Command,
    CreateNamespace,
    CreateSemaphore,
    EndSession,
    EraseRegister,
    HeldBy,
    KeepAlive,
    ListRecords,
    NamespaceConfig,
    Operation,
    Pin,
    Ping,
    PurgeRegisters,
    PutRegister,
    ReadEvents,
    RegisterHasVersion,
    Release,
    Renew,
    RenewMany,
    TokenHeld,
    Transact,
    Unpin,
    UpdateSemaphore,
)
from lessor.core.wire.requests import Request
from lessor.core.wire.resources import ALL_FREE, Mode, Resource
from lessor.core.wire.traits import IDEMPOTENT, SESSIONLESS
from lessor.core.wire.validation import check_holder, check_operation, format_seconds

from ...support.operations import ALL_OPERATIONS, CLAIM, DESCRIBE, DETACHED, KEY, LISTING, OPEN, RENEW


def named(name: str) -> Claim:
    return replace(CLAIM, resources=(Resource((name,)),))


RANGES: list[tuple[Any, str, int, int]] = [
    (OPEN, "timeout_ms", limits.SESSION_TIMEOUT_MS_MIN, limits.SESSION_TIMEOUT_MS_MAX),
    (CLAIM, "ttl_ms", limits.TTL_MS_MIN, limits.TTL_MS_MAX),
    (DETACHED, "ttl_ms", limits.TTL_MS_MIN, limits.TTL_MS_MAX),
    (CLAIM, "wait_ms", 0, limits.WAIT_MS_MAX),
    (RENEW, "ttl_ms", limits.TTL_MS_MIN, limits.TTL_MS_MAX),
    (LISTING, "limit", 1, limits.LIST_PAGE_MAX),
]


def range_case_id(case: Any) -> str:
    return f"{type(case[0]).__name__}.{case[1]}"


@pytest.mark.parametrize("case", RANGES, ids=range_case_id)
def test_a_number_within_its_limits_is_accepted(case: tuple[Any, str, int, int]) -> None:
    operation, name, low, high = case
    for value in (low, low + 1, (low + high) // 2, high - 1, high):
        check_operation(replace(operation, **{name: value}))


@pytest.mark.parametrize("case", RANGES, ids=range_case_id)
def test_a_number_out_of_range_is_refused_with_both_limits_in_the_error(case: tuple[Any, str, int, int]) -> None:
    operation, name, low, high = case
    for value in (-1, low - 1, high + 1, INT_MAX - 1):
        if value == 0 and name == "ttl_ms":
            continue  # has a special meaning, tested below
        with pytest.raises(BadRequest) as refused:
            check_operation(replace(operation, **{name: value}))
        named = [format_seconds(item) if name.endswith("_ms") else str(item) for item in (low, high, value)]
        assert "between {} and {}, got {}".format(*named) in str(refused.value)


def test_a_lease_without_a_ttl_lasts_as_long_as_its_session() -> None:
    check_operation(replace(CLAIM, ttl_ms=0))


def test_a_claim_for_all_free_units_must_be_alone_and_must_not_wait() -> None:
    free = Resource(("s",), Mode.COUNT, ALL_FREE)
    check_operation(replace(CLAIM, resources=(free,)))
    for wrong in (replace(CLAIM, resources=(free,), wait_ms=1), replace(CLAIM, resources=(Resource(("x",)), free))):
        with pytest.raises(BadRequest, match="all free units must have one resource and must not wait"):
            check_operation(wrong)


def test_a_detached_lease_without_a_ttl_is_refused() -> None:
    with pytest.raises(BadRequest, match="needs a TTL"):
        check_operation(replace(DETACHED, ttl_ms=0))


def test_a_renewal_may_omit_the_ttl() -> None:
    check_operation(replace(RENEW, ttl_ms=0))


def test_waiting_forever_has_a_sentinel_value() -> None:
    check_operation(replace(CLAIM, wait_ms=FOREVER))
    with pytest.raises(BadRequest, match="wait must be between"):
        check_operation(replace(CLAIM, wait_ms=FOREVER - 1))


@pytest.mark.parametrize("size", [0, limits.SESSION_KEY_BYTES - 1, limits.SESSION_KEY_BYTES + 1])
def test_a_session_key_must_have_the_exact_size(size: int) -> None:
    check_operation(OPEN)
    with pytest.raises(BadRequest, match=f"must have {limits.SESSION_KEY_BYTES} bytes, got {size}"):
        check_operation(replace(OPEN, key=b"k" * size))


def test_data_may_reach_its_limit_but_not_exceed_it() -> None:
    check_operation(replace(CLAIM, data=b"x" * limits.DATA_BYTES_MAX))
    with pytest.raises(BadRequest, match=f"at most {limits.DATA_BYTES_MAX} bytes, got {limits.DATA_BYTES_MAX + 1}"):
        check_operation(replace(CLAIM, data=b"x" * (limits.DATA_BYTES_MAX + 1)))


# --- names -----------------------------------------------------------------------------------------------------------

TEXTS: list[tuple[str, Any, int]] = [
    ("a name", named, limits.NAME_BYTES_MAX),
    ("a name", lambda text: replace(DESCRIBE, path=(text,)), limits.NAME_BYTES_MAX),
    ("a namespace", lambda text: replace(CLAIM, namespace=text), limits.NAMESPACE_BYTES_MAX),
    ("a namespace", lambda text: replace(DESCRIBE, namespace=text), limits.NAMESPACE_BYTES_MAX),
    ("a holder's name", lambda text: replace(CLAIM, holder=text), limits.HOLDER_BYTES_MAX),
]
EACH_TEXT = pytest.mark.parametrize("case", TEXTS, ids=lambda case: f"{case[0]} of {type(case[1]('x')).__name__}")


@EACH_TEXT
def test_a_string_may_reach_its_limit_in_utf_8(case: tuple[str, Any, int]) -> None:
    _, operation, bound = case
    for text in (
        "x",
        "x" * bound,
        "x" * (bound - 2) + "é",
        "x" * (bound % 2) + "é" * (bound // 2),
        "😀" * (bound // 4),
    ):
        check_operation(operation(text))


@EACH_TEXT
def test_a_string_above_its_limit_is_refused_with_the_limit_in_the_error(case: tuple[str, Any, int]) -> None:
    field, operation, bound = case
    for text in ("x" * (bound + 1), "x" * (bound - 1) + "é", "é" * (bound // 2 + 1), "😀" * bound):
        with pytest.raises(
            BadRequest, match=f"{field} must have at most {bound} bytes in UTF-8, got {len(text.encode())}"
        ):
            check_operation(operation(text))


@EACH_TEXT
def test_a_string_must_not_be_empty(case: tuple[str, Any, int]) -> None:
    field, operation, _ = case
    with pytest.raises(BadRequest, match=f"{field} must not be empty"):
        check_operation(operation(""))


@EACH_TEXT
@pytest.mark.parametrize("text", ["a\nb", "\0", "tab\t", "\x1b[31m", "\x7f", "\x85"])
def test_a_string_must_not_contain_control_characters(case: tuple[str, Any, int], text: str) -> None:
    field, operation, _ = case
    rule = "not contain control characters" if field == "a name" else "be printable"
    with pytest.raises(BadRequest, match=f"{field} must {rule}"):
        check_operation(operation(text))


@EACH_TEXT
@pytest.mark.parametrize("text", ["\u202eb", "\u2028", "\ufeff"])
def test_only_a_name_may_contain_invisible_characters(case: tuple[str, Any, int], text: str) -> None:
    field, operation, _ = case
    if field == "a name":
        check_operation(operation(text))
    else:
        with pytest.raises(BadRequest, match=f"{field} must be printable"):
            check_operation(operation(text))


@EACH_TEXT
def test_a_string_must_be_valid_unicode(case: tuple[str, Any, int]) -> None:
    field, operation, _ = case
    with pytest.raises(BadRequest, match=f"{field} must be valid Unicode"):
        check_operation(operation("half a pair \ud83d"))


@pytest.mark.parametrize("text", ["with space", "a/b.c$d#e", "größe", "名前", "🔒", "-", ".."])
def test_a_name_may_have_any_printable_characters(text: str) -> None:  # Juju refused . $ # and spaces
    check_operation(named(text))
    check_holder(text)


def test_a_holder_name_on_its_own_is_validated_the_same_way() -> None:
    check_holder("x" * limits.HOLDER_BYTES_MAX)
    for text in ("", "\n", "x" * (limits.HOLDER_BYTES_MAX + 1)):
        with pytest.raises(BadRequest, match="a holder's name"):
            check_holder(text)


def test_an_error_never_echoes_a_long_string() -> None:
    with pytest.raises(BadRequest) as refused:
        check_operation(named("\n" * limits.NAME_BYTES_MAX))
    assert len(str(refused.value)) < 200


# --- paths and resources ---------------------------------------------------------------------------------------------


def operations_at(path: tuple[str, ...]) -> list[Any]:
    return [replace(CLAIM, resources=(Resource(path),)), replace(DESCRIBE, path=path), Pin("default", path, "e")]


@pytest.mark.parametrize("path", [(), ("a", "b"), ("a",) * limits.PATH_SEGMENTS_MAX, ("x" * 1024,) * 4])
def test_a_path_may_reach_its_limits(path: tuple[str, ...]) -> None:
    for operation in operations_at(path):
        check_operation(operation)


@pytest.mark.parametrize(
    ("path", "field"),
    [
        (("a",) * 33, "a path must have at most 32 segments, got 33"),
        (("x" * 1024,) * 4 + ("x",), "a path must have at most 4096 bytes in UTF-8, got 4097"),
        (("é" * 512,) * 4 + ("x",), "a path must have at most 4096 bytes in UTF-8, got 4097"),
        (("a", ""), "a name must not be empty"),
        (("a", "b\n"), "a name must not contain control characters"),
        (("a", "x" * 1025), "a name must have at most 1024 bytes in UTF-8, got 1025"),
    ],
)
def test_a_path_above_its_limits_is_refused_with_the_limit_in_the_error(path: tuple[str, ...], field: str) -> None:
    for operation in operations_at(path):
        with pytest.raises(BadRequest, match=field):
            check_operation(operation)


def claim_for(*resources: Resource) -> Claim:
    return replace(CLAIM, resources=resources)


@pytest.mark.parametrize("count", [0, limits.RESOURCES_PER_CLAIM_MAX + 1])
def test_a_claim_needs_at_least_one_resource_and_not_too_many(count: int) -> None:
    check_operation(claim_for(*(Resource((str(number),)) for number in range(limits.RESOURCES_PER_CLAIM_MAX))))
    with pytest.raises(BadRequest, match=f"1 to {limits.RESOURCES_PER_CLAIM_MAX} resources, got {count}"):
        check_operation(claim_for(*(Resource((str(number),)) for number in range(count))))


MOST = limits.SEMAPHORE_LIMIT_MAX
A = ("a",)


@pytest.mark.parametrize(
    ("resources", "field"),
    [
        ([Resource(A, 4)], "4 is not a valid claim mode"),
        ([Resource(A, Mode.COUNT, 0)], f"count must be between 1 and {MOST}, got 0"),
        ([Resource(A, Mode.COUNT, MOST + 1)], f"count must be between 1 and {MOST}, got {MOST + 1}"),
        ([Resource(A, Mode.COUNT, 3, 2)], "a count of 3 is above the limit of 2"),
        ([Resource(A, Mode.COUNT, 3, MOST + 1)], f"limit must be between 0 and {MOST}, got {MOST + 1}"),
        ([Resource(A, Mode.WRITE, 1)], "only a claim on a semaphore has a count or a limit"),
        ([Resource(A, Mode.READ, 0, 1)], "only a claim on a semaphore has a count or a limit"),
        ([Resource(A, Mode.OBSERVE), Resource(("b",))], "must have exactly one resource"),
        ([Resource(A, Mode.COUNT, 1, 3), Resource(A, Mode.COUNT, 1, 3)], "must not name a semaphore twice"),
        ([Resource(A, Mode.READ), Resource(A, Mode.COUNT, 1, 3)], "must not name a semaphore twice"),
        ([Resource(A, Mode.COUNT, 1, 3), Resource(A, Mode.READ)], "must not name a semaphore twice"),
    ],
)
def test_an_impossible_claim_is_refused(resources: list[Resource], field: str) -> None:
    with pytest.raises(BadRequest, match=field):
        check_operation(claim_for(*resources))


def test_a_claim_may_name_a_resource_that_another_one_covers() -> None:  # Locktopus: duplicates bring no deadlock
    check_operation(claim_for(Resource(A), Resource(A)))
    check_operation(claim_for(Resource(A, Mode.COUNT, 1, 3), Resource(())))
    check_operation(claim_for(Resource(A, Mode.COUNT, 1, 3), Resource(("b",), Mode.COUNT, 1, 3)))
    check_operation(claim_for(Resource(A, Mode.COUNT, MOST, MOST), Resource(("b",), Mode.READ)))


# --- namespaces, transactions, listings ------------------------------------------------------------------------------

PUT = PutRegister("default", A, 1, 0, b"")
CONFIGS = [
    ("default_ttl_ms", limits.TTL_MS_MIN, limits.TTL_MS_MAX, "default TTL must be between"),
    ("ttl_max_ms", limits.TTL_MS_MIN, limits.TTL_MS_MAX, "maximum TTL must be between"),
    ("session_grace_ms", 0, limits.SESSION_GRACE_MS_MAX, "session grace must be between"),
    ("lock_delay_ms", 0, limits.LOCK_DELAY_MS_MAX, "lock delay must be between"),
    ("claims_max", 1, limits.CLAIMS_MAX, "limit on claims must be between"),
]


@pytest.mark.parametrize(("name", "low", "high", "field"), CONFIGS)
def test_each_setting_of_a_namespace_has_limits(name: str, low: int, high: int, field: str) -> None:
    for value in (0, KEEP, low, high):
        check_operation(CreateNamespace("n", NamespaceConfig(**{name: value})))
    for value in (-1, high + 1):
        named = [
            format_seconds(operation) if name.endswith("_ms") else str(operation) for operation in (low, high, value)
        ]
        with pytest.raises(BadRequest, match=re.escape("{} {} and {}, got {}".format(field, *named))):
            check_operation(AlterNamespace("n", NamespaceConfig(**{name: value})))


def test_a_default_ttl_is_no_longer_than_the_maximum() -> None:
    check_operation(CreateNamespace("n", NamespaceConfig(default_ttl_ms=500, ttl_max_ms=500)))
    with pytest.raises(BadRequest, match="the default TTL is longer than the maximum TTL"):
        check_operation(CreateNamespace("n", NamespaceConfig(default_ttl_ms=501, ttl_max_ms=500)))


@pytest.mark.parametrize(
    ("checks", "steps", "field"),
    [
        ((), (), "needs a check or a step"),
        ((TokenHeld(1),) * 65, (), "at most 64 checks, got 65"),
        ((), tuple(Pin("n", A, str(number)) for number in range(65)), "at most 64 steps, got 65"),
        ((TokenHeld(-1),), (), "a token number must be between 0"),
        ((HeldBy("n", A, ""),), (), "a holder's name must not be empty"),
        ((RegisterHasVersion("n", ("",), 0),), (), "a name must not be empty"),
        ((), (replace(PUT, data=b"x" * 70_000),), "at most 65536 bytes, got 70000"),
        ((), (PUT, PUT), "must not change the same thing"),
        ((), (PUT, EraseRegister("default", A, 2, 5)), "must not change the same thing"),
        ((), (Release(1), Renew(1, 0)), "must not change the same thing"),
        ((), (Pin("n", A, "e"), Unpin("n", A, "e")), "must not change the same thing"),
        ((), (UpdateSemaphore("n", A, b"1"),) * 2, "must not change the same thing"),
    ],
)
def test_an_invalid_transaction_is_refused(checks: Any, steps: Any, field: str) -> None:
    with pytest.raises(BadRequest, match=field):
        check_operation(Transact(checks, steps))


def test_steps_that_change_different_things_can_be_combined() -> None:
    check_operation(
        Transact((), (PUT, Release(1), Renew(2, 0), Pin("n", A, "e"), Unpin("n", A, "f"), Pin("n", (), "e")))
    )


@pytest.mark.parametrize(
    ("operation", "field"),
    [
        (Break(1, ""), "a reason must not be empty"),
        (Break(1, "x" * 1025), "a reason must have at most 1024 bytes"),
        (CreateSemaphore("n", A, 0, b""), f"limit must be between 1 and {MOST}, got 0"),
        (CreateSemaphore("n", A, 1, b"x" * 70_000), "at most 65536 bytes, got 70000"),
        (Pin("n", A, ""), "an entity must not be empty"),
        (Pin("n", A, "x" * 1025), "an entity must have at most 1024 bytes"),
        (Amend(1, count=0), f"count must be between 1 and {MOST}, got 0"),
        (Amend(1, wait_ms=-1), "wait must be between 0 s"),
        (Amend(1, data=b"x" * 70_000), "at most 65536 bytes, got 70000"),
        (AttachSession(1, KEY, 0, 1000, ""), f"attach number must be between 1 and {limits.ATTACHES_MAX}, got 0"),
        (AttachSession(1, KEY, limits.ATTACHES_MAX + 1, 1000, ""), f"between 1 and {limits.ATTACHES_MAX}"),
        (AttachSession(1, b"short", 1, 1000, ""), "a session key must have 16 bytes, got 5"),
        (RenewMany((1,), 30_000, 0, 0), "a session number must be between 1"),
        (EndSession(-1), "a session number must be between 0"),
        (ListRecords("locks", "", 0, 10), "must be one of namespaces, sessions, .*got 'locks'"),
        (ListRecords("pins", "", 0, limits.LIST_PAGE_MAX + 1), "page size must be between 1 and 500"),
        (ReadEvents("", A, below=False, after=0, limit=1), "a path needs a namespace"),
        (ReadEvents("n", A, below=False, after=0, limit=0), "page size must be between 1 and 500, got 0"),
        (replace(CLAIM, max_hold_ms=1), "maximum hold must be between 0.1 s"),
        (replace(CLAIM, chain=-1), "a chain number must be between 0"),
        (PurgeRegisters("n", A, below=True, version=3), "a version can be given only for a single register"),
        (PurgeRegisters("", (), below=True), "a namespace must not be empty"),  # the rules of keys are stored there
        (Allow("ann", b"", (), bytes_max=limits.STATE_BYTES_MAX + 1), "the bytes quota must be between 0 and"),
        (KeepAlive((1, 1, 0, 0)), "KeepAlive is reserved for gateways"),
    ],
)
def test_every_other_limit_has_a_clear_error(operation: Any, field: str) -> None:
    with pytest.raises(BadRequest, match=field):
        check_operation(operation)


# --- all operations --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("operation", ALL_OPERATIONS, ids=lambda operation: type(operation).__name__)
def test_a_valid_operation_is_accepted_and_can_be_encoded(operation: Operation) -> None:
    check_operation(operation)
    assert decode(encode(operation)) == operation
    assert decode(encode(Request(1, 2, 3, operation))).operation == operation
    assert decode(encode(Command(1, 2, 3, 4, operation))).operation == operation


def test_these_tests_cover_every_kind_of_operation() -> None:
    assert {type(operation) for operation in ALL_OPERATIONS} | {KeepAlive} == set(typing.get_args(Operation))
    assert set(SESSIONLESS) <= set(IDEMPOTENT) <= set(typing.get_args(Operation))


LONG = "x" * 2000
ODD: dict[str, Operation] = {
    "a long description": replace(OPEN, description=LONG),
    "a description that is no Unicode": replace(OPEN, description="\ud83d"),
    "a ping for too many claims": Ping((1,) * (limits.CLAIMS_PER_PING_MAX + 1)),
    "a ping for a negative number": Ping((-1,)),
    "a claim for too many resources": replace(CLAIM, resources=(Resource(("a",)),) * 65),
    "a claim of a negative count": claim_for(Resource(A, Mode.COUNT, -1)),
    "a claim of a negative limit": claim_for(Resource(A, Mode.COUNT, 1, -1)),
    "a path with too many segments": replace(DESCRIBE, path=("a",) * 33),
    "a pin of a long entity": Pin("n", A, LONG),
    "a break with a long reason": Break(1, LONG),
    "an attachment with a long description": AttachSession(1, KEY, 1, 1000, LONG),
    "a transaction of too many steps": Transact((), tuple(Pin("n", A, str(number)) for number in range(65))),
    "a transaction that claims": Transact((), (CLAIM,)),  # type: ignore[arg-type]
    "a transaction that checks by claiming": Transact((CLAIM,), ()),  # type: ignore[arg-type]
    "a setting below zero": CreateNamespace("n", NamespaceConfig(lock_delay_ms=-1)),
    "a list of an unknown kind": ListRecords(LONG, "", 0, 1),
    "a register of a negative version": replace(PUT, version=-1),
    "a cancel of a negative number": Cancel(-1),
    "a cancel of a huge number": Cancel(INT_MAX + 1),
    "a renewal of a negative token": replace(RENEW, token=-1),
    "a renewal of a huge token": replace(RENEW, token=INT_MAX + 1),
    "a release of a negative token": Release(-1),
    "a release of a huge token": Release(INT_MAX + 1),
    "a listing of a long namespace": replace(LISTING, namespace=LONG),
    "a listing of a namespace that is no Unicode": replace(LISTING, namespace="\ud83d"),
    "a listing after a negative number": replace(LISTING, after=-1),
    "a listing after a huge number": replace(LISTING, after=INT_MAX + 1),
}


@pytest.mark.parametrize("operation", ODD.values(), ids=ODD.keys())
def test_an_operation_that_cannot_be_encoded_is_refused_by_the_check(operation: Operation) -> None:
    """Otherwise the receiver would drop the packet as hostile, and the caller would get no response."""
    with pytest.raises((Malformed, UnicodeEncodeError)):
        decode(encode(operation))
    with pytest.raises(BadRequest):
        check_operation(operation)


def test_a_bad_request_is_definite_and_a_value_error() -> None:  # P9
    assert issubclass(BadRequest, ValueError)
    assert issubclass(BadRequest, LessorError)
    assert not BadRequest.indefinite
