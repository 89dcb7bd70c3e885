"""Compatibility with first-release clients: no unknown fields, and causes rendered as the texts they expect."""

from random import Random
from typing import Any, Final

import pytest

from lessor.core.wire import causes, reasons
from lessor.core.wire.codec import to_list
from lessor.core.wire.compat import downgrade_for_client, downgrade_to_v1
from lessor.core.wire.events import Event
from lessor.core.wire.requests import Notice, Response, StatusResponse
from lessor.core.wire.results import (
    FAILURE_MESSAGES,
    ClaimPhase,
    ClaimStatus,
    Declined,
    Denied,
    Details,
    EventPage,
    Failed,
    Result,
    Tombstone,
)

from ..support.wire_values import random_instance

FIELDS: Final = {
    43: 4, 60: 5, 61: 1, 62: 8, 63: 2, 64: 4, 65: 1, 66: 1, 67: 0, 68: 0, 69: 2, 70: 14, 71: 5, 90: 13, 111: 3, 115: 3,
    131: 7, 132: 7, 133: 1, 134: 1, 135: 4, 136: 2, 137: 3, 138: 1, 139: 1, 140: 6, 141: 8, 142: 7, 143: 4, 144: 5,
    145: 2, 146: 3, 147: 1, 148: 3, 151: 5,
    # responses to requests that only newer clients send
    190: 3, 191: 3, 195: 3, 196: 2, 197: 3, 201: 2, 216: 2, 223: 4,
    230: 3, 236: 4, 237: 13, 238: 5, 239: 2, 240: 5, 241: 4, 242: 6, 243: 2, 244: 6, 245: 10, 246: 3,
}  # fmt: skip
"""The number of fields in the first release, by code, for everything inside a response, notice or event."""


def messages_in(value: Any) -> list[tuple[int, int]]:
    """Return the code and field count of a message and of everything nested in it."""
    found = [(to_list(value)[0], len(to_list(value)) - 1)]
    for name in value.__dataclass_fields__:
        field = getattr(value, name)
        for part in field if isinstance(field, tuple) else (field,):
            found += messages_in(part) if hasattr(part, "__dataclass_fields__") else []
    return found


@pytest.mark.parametrize("kind", [Response, Notice, EventPage, Event])
def test_no_message_has_a_field_that_the_first_release_does_not_know(kind: type) -> None:
    rng = Random(1)
    for _ in range(3_000):
        message = random_instance(rng, kind)
        old = downgrade_for_client(message, None)
        for code, fields in messages_in(old):
            assert fields <= FIELDS[code], (code, old)
        assert downgrade_to_v1(old) == old


def test_the_status_has_only_the_fields_of_the_first_release() -> None:
    rng = Random(1)
    for _ in range(300):
        assert len(to_list(downgrade_to_v1(random_instance(rng, StatusResponse)))) - 1 == 21


def test_the_random_messages_cover_every_response() -> None:
    rng = Random(1)
    met = {type(random_instance(rng, Response).result) for _ in range(3_000)}
    assert met == set(Result.__args__)  # type: ignore[attr-defined]


TOMBSTONE = Tombstone(1, "ann's", 5, 1, 2, 3, "", causes.SESSION_EXPIRED)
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


def test_an_event_has_a_cause_text_only_if_its_kind_does_not_imply_the_cause() -> None:
    def event(kind: str, **more: Any) -> Event:
        return Event(1, 1, 1, kind, "n", ("a",), 3, 5, 1, "ann", 0, **more)

    assert downgrade_to_v1(event("expired", cause=causes.EXPIRED, wall_ms=9)) == event("expired")
    assert downgrade_to_v1(event("broken", cause=causes.BROKEN, why="gone")) == event("broken", why="gone")
    dropped = event("broken", cause=causes.NAMESPACE_DROPPED)
    assert downgrade_to_v1(dropped) == event("broken", why="its namespace was dropped")


def test_unknown_details_from_a_newer_service_are_shown_by_their_code() -> None:
    assert reasons.format_reason(Failed("new", "", (Details("news"),))) == "news"
    assert reasons.format_reason(Failed("too_many", "", (Details("claims"),))) == "claims"
    assert reasons.format_reason(Failed("new", "")) == "new"
