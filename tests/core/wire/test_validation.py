"""Validation of caller input: a field of the wrong type is refused by name."""

import sys
import unicodedata
from dataclasses import fields, replace
from typing import Any, Final

import pytest

from lessor.core import endpoints, limits
from lessor.core.errors import BadRequest
from lessor.core.wire.access import Allow, Grant, Right
from lessor.core.wire.commands import (
    KEEP,
    AlterNamespace,
    Amend,
    Break,
    Check,
    Claim,
    CreateNamespace,
    CreateSemaphore,
    DeleteSemaphore,
    Describe,
    DescribeNamespace,
    DropNamespace,
    EraseRegister,
    GetRegister,
    HeldBy,
    NamespaceConfig,
    OpenSession,
    PathIsFree,
    Pin,
    PutRegister,
    ReadEvents,
    RegisterHasVersion,
    Release,
    Renew,
    Step,
    TokenHeld,
    Unpin,
    UpdateSemaphore,
    Validate,
)
from lessor.core.wire.names import has_control_character, is_printable
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.validation import check_operation, check_resource, check_transaction_part

from ...support.tiers import mostly_slow

A: Final = ("default", ("a",))

OPERATIONS: Final[list[Any]] = [
    OpenSession(bytes(16), 10_000, "of a test", "default"),
    Claim("default", (Resource(("a",)),), "me", b"", 1_000, 0, detached=True),
    Amend(1, 2, to_read=False, wait_ms=KEEP, replace_data=True, data=b""),
    Release(1),
    Validate(1),
    Renew(1, 1_000),
    Break(1, "why"),
    Describe(*A),
    CreateSemaphore(*A, 3, b""),
    UpdateSemaphore(*A, b""),
    DeleteSemaphore(*A, force=True),
    Pin(*A, "e"),
    Unpin(*A, "e"),
    PutRegister(*A, 1, 2, b""),
    EraseRegister(*A, 1, 2),
    GetRegister(*A),
    ReadEvents(*A, below=False, after=1, limit=10),
    CreateNamespace("n", NamespaceConfig()),
    AlterNamespace("n", NamespaceConfig()),
    DropNamespace("n", force=True),
    DescribeNamespace("n"),
]

PARTS: Final[list[Any]] = [HeldBy(*A, "me"), PathIsFree(*A), RegisterHasVersion(*A, 2), TokenHeld(3)]

INPUT_FIELDS: Final = frozenset(
    "name namespace holder data description reason entity token limit count version after detached".split()
)
"""The fields that hold raw caller input; the others are derived from it."""

WRONG_VALUES: Final[list[Any]] = [None, 1.5, "text", b"bytes", 7, True, ["a"], object()]


def cases() -> list[Any]:
    return [
        pytest.param(operation, field.name, id=f"{type(operation).__name__}.{field.name}")
        for operation in [*OPERATIONS, *PARTS]
        for field in fields(operation)
        if field.name in INPUT_FIELDS
    ]


def assert_refused(operation: Any) -> None:
    if isinstance(operation, Check):
        check_transaction_part(operation, Check)
    else:
        check_operation(operation)


@pytest.mark.parametrize(("operation", "name"), mostly_slow(cases()))
def test_a_field_of_the_wrong_type_is_refused(operation: Any, name: str) -> None:
    """P11: for any field, the result is a lessor error that states what was expected."""
    assert_refused(operation)  # the unmodified operation is valid
    right = getattr(operation, name)
    for wrong_value in WRONG_VALUES:
        if type(wrong_value) is type(right):
            continue
        with pytest.raises(BadRequest, match=r"must be"):
            assert_refused(replace(operation, **{name: wrong_value}))


@pytest.mark.parametrize("name", ["count", "limit"])
@pytest.mark.parametrize("wrong_value", [None, 1.5, "3", True])
def test_units_must_be_an_integer(name: str, wrong_value: Any) -> None:
    with pytest.raises(BadRequest, match=f"{name} must be a whole number, got {type(wrong_value).__name__}"):
        check_resource(replace(Resource(("s",), Mode.COUNT, 1, 3), **{name: wrong_value}))


@pytest.mark.parametrize("wrong_value", [1.5, "3", True, None])
def test_a_claim_limit_must_be_an_integer(wrong_value: Any) -> None:
    with pytest.raises(BadRequest, match="limit on claims must be a whole number"):
        check_operation(CreateNamespace("n", NamespaceConfig(claims_max=wrong_value)))


@pytest.mark.parametrize("part", [None, "release", Describe(*A), OpenSession(bytes(16), 10_000, "", "default")])
def test_only_checks_and_steps_can_be_in_a_transaction(part: Any) -> None:
    for kinds in (Check, Step):
        with pytest.raises(BadRequest, match="cannot be part of a transaction"):
            check_transaction_part(part, kinds)


def test_the_paths_of_a_claim_are_limited_in_total() -> None:  # P10
    count = limits.CLAIM_PATHS_BYTES_MAX // limits.NAME_BYTES_MAX
    resources = tuple(Resource((str(number).ljust(limits.NAME_BYTES_MAX, "x"),)) for number in range(count))
    claim = Claim("default", resources, "me", b"", 1_000, 0, detached=False)
    check_operation(claim)
    with pytest.raises(BadRequest, match=f"at most {limits.CLAIM_PATHS_BYTES_MAX} bytes in total"):
        check_operation(replace(claim, resources=(*resources, Resource(("x",)))))


def test_the_rights_in_one_request_are_limited() -> None:  # P10
    grants = tuple(Grant(Right.SEE, f"n{number}", ()) for number in range(limits.GRANTS_PER_KEY_MAX + 1))
    check_operation(Allow("ann", b"", grants[1:]))
    with pytest.raises(BadRequest, match=f"at most {limits.GRANTS_PER_KEY_MAX} rights"):
        check_operation(Allow("ann", b"", grants))


def test_an_endpoint_must_fit_in_a_log_entry() -> None:
    host = "h" * (limits.ENDPOINT_BYTES_MAX - len("tcp://:1"))
    assert endpoints.parse(f"tcp://{host}:1") == (host, 1)
    with pytest.raises(BadRequest, match=f"at most {limits.ENDPOINT_BYTES_MAX} characters"):
        endpoints.parse(f"tcp://{host}:11")


@pytest.mark.deep
def test_the_rule_for_printable_text_does_not_depend_on_the_python_version() -> None:
    """Every accepted character is printable in this Python, and every refused one is not.

    The remaining accepted ones are unassigned in Unicode 14, or are later format characters.
    """
    for code in range(sys.maxunicode + 1):
        letter = chr(code)
        refused = not is_printable(letter)
        assert not (refused and letter.isprintable()), hex(code)
        if not refused and not letter.isprintable():
            category = unicodedata.category(letter)
            assert category == "Cn" or (category == "Cf" and unicodedata.unidata_version > "14.0.0"), hex(code)


@pytest.mark.deep
def test_names_exclude_exactly_the_control_characters() -> None:
    letters = list(map(chr, range(sys.maxunicode + 1)))
    controls = {letter for letter in letters if unicodedata.category(letter) == "Cc"}
    assert all(map(has_control_character, controls))
    others = "".join([letter for letter in letters if letter not in controls and not "\ud800" <= letter <= "\udfff"])
    for start in range(0, len(others), 256):
        check_operation(Describe("default", (others[start : start + 256],)))


@pytest.mark.parametrize("text", ["a\nb", "\u200b", "\ue000", "\U0010fffe", "\u2028", "a\x00", "\uffff", "\U0003ffff"])
def test_other_text_must_be_printable(text: str) -> None:
    for operation in (Describe(text, ("a",)), Pin(*A, text), Break(1, text), OpenSession(bytes(16), 10_000, text, "n")):
        with pytest.raises(BadRequest, match="must be printable"):
            check_operation(operation)


def test_a_name_with_a_character_of_a_newer_unicode_is_accepted() -> None:
    check_operation(Describe("default", ("\U0001fae8",)))  # Unicode 15, printable from Python 3.12 on
