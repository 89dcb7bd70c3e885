"""State version 1 stores its replies without later fields, and with causes as the texts of the first release."""

from dataclasses import fields, is_dataclass
from random import Random
from typing import Any, get_args

import pytest

from lessor.core.errors import Malformed
from lessor.core.state.first_version import downgrade_to_v1
from lessor.core.wire import causes, reasons
from lessor.core.wire.codec import decode, encode, to_list
from lessor.core.wire.results import (
    FAILURE_MESSAGES,
    ClaimPhase,
    ClaimStatus,
    Declined,
    Denied,
    Details,
    Failed,
    Result,
    Tombstone,
)

from ...support.wire_values import random_instance

FIELDS = {62: 8, 64: 4, 65: 1, 66: 1, 67: 0, 68: 0, 69: 2, 134: 1, 135: 4, 136: 2, 137: 3, 138: 1, 147: 1, 148: 3}
"""The number of fields in the first release, by code, for the results of writes and everything inside them."""


def check_fields(message: Any) -> None:
    code, *items = to_list(message)
    assert len(items) <= FIELDS[code], message
    for field in fields(message):
        value = getattr(message, field.name)
        for part in value if isinstance(value, tuple) else (value,):
            if is_dataclass(part) and to_list(part)[0] in FIELDS:
                check_fields(part)


@pytest.mark.slow
def test_no_stored_result_has_a_field_that_the_first_release_does_not_know() -> None:
    rng, met = Random(1), set()
    for kind in get_args(Result):
        for _ in range(100):
            old = downgrade_to_v1(random_instance(rng, kind))
            if (code := to_list(old)[0]) in FIELDS:
                check_fields(old)
                assert downgrade_to_v1(old) == old
                met.add(code)
    assert met == set(FIELDS) - {135}  # that is only a part


TOMBSTONE = Tombstone(1, "ann's", 5, 1, 2, 3, "", causes.SESSION_EXPIRED)
LONG_PATH = ("x" * 250,) * 16
GONE = (3, ClaimPhase.GONE, 5, 0, 0, 0, 0)


@pytest.mark.parametrize(
    ("new", "old"),
    [
        (ClaimStatus(*GONE, "", causes.EXPIRED), ClaimStatus(*GONE, "expired")),
        (ClaimStatus(*GONE, "", causes.HELD_TOO_LONG), ClaimStatus(*GONE, "it was held for as long as it may be")),
        (ClaimStatus(*GONE, "expired", causes.BROKEN), ClaimStatus(*GONE, "expired")),
        (ClaimStatus(*GONE, "", causes.TAKEN_OVER, 7), ClaimStatus(*GONE, "it was taken over by session 7")),
        (
            Denied("", 0, 9, namespace="n", paths=(("a", "b"), ()), tombstones=(TOMBSTONE,)),
            Denied(
                "",
                0,
                9,
                "'a/b' in namespace 'n' and the whole namespace 'n' stays closed for a while: "
                'a lease of "ann\'s" ended there, its session expired',
            ),
        ),
        (
            Denied("", 0, 0, namespace="n", paths=(("a",),)),
            Denied("", 0, 0, "something below 'a' in namespace 'n' is held or waited for"),
        ),
        (Denied("ann", 5, 9), Denied("ann", 5, 9)),
        (Failed("no_ttl", ""), Failed("no_ttl", FAILURE_MESSAGES["no_ttl"])),
        (
            Failed("ttl_too_long", "", (Details("ttl_max", (), (1_500, 2_000)),)),
            Failed("ttl_too_long", "the namespace allows a ttl up to 1.5 s, not 2 s"),
        ),
        (Declined("check", 0, "", (Details("holder", ("ann",)),)), Declined("check", 0, "'ann' does not hold it")),
    ],
)
def test_causes_have_the_texts_of_the_first_release(new: Any, old: Any) -> None:
    assert downgrade_to_v1(new) == old


@pytest.mark.parametrize(
    "result",
    [
        Denied("", 0, 0, namespace="n", paths=(LONG_PATH,) * 2),
        Failed("no_such_semaphore", "", (Details("no_semaphore", LONG_PATH),)),
        Declined("step", 0, "", (Details("no_semaphore", LONG_PATH),)),
    ],
)
def test_a_long_reason_is_cut_so_that_the_stored_reply_can_be_read(result: Any) -> None:
    with pytest.raises(Malformed):
        decode(encode(Failed("", reasons.format_reason(result))))
    old = downgrade_to_v1(result)
    assert decode(encode(old)) == old


def test_unknown_details_from_a_newer_service_are_shown_by_their_code() -> None:
    assert reasons.format_reason(Failed("new", "", (Details("news"),))) == "news"
    assert reasons.format_reason(Failed("too_many", "", (Details("claims"),))) == "claims"
    assert reasons.format_reason(Failed("new", "")) == "new"
