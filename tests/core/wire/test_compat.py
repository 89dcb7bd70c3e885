"""Compatibility with first-release clients: no unknown fields, and causes rendered as the texts they expect."""

from random import Random
from typing import Any

import pytest

from lessor.core.wire import causes, reasons, versions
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

from ...support.tiers import mostly_slow
from ...support.wire_values import random_instance
from ..support.first_release import check_first_release_fields


@pytest.mark.slow
@pytest.mark.parametrize("kind", mostly_slow([Response, Notice, EventPage, Event]))
def test_no_message_has_a_field_that_the_first_release_does_not_know(kind: type) -> None:
    rng = Random(1)
    for _ in range(3_000):
        message = random_instance(rng, kind)
        old = downgrade_for_client(message, None)
        check_first_release_fields(old)
        assert downgrade_to_v1(old) == old


def test_the_status_has_only_the_fields_of_the_first_release() -> None:
    rng = Random(1)
    for _ in range(300):
        assert len(to_list(downgrade_to_v1(random_instance(rng, StatusResponse)))) - 1 == 21


@pytest.mark.slow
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


@pytest.mark.parametrize("version", [None, *range(versions.FIRST, versions.LATEST + 1)])
def test_only_a_client_that_can_decode_it_gets_the_start_of_a_restored_cluster(version: int | None) -> None:
    page = downgrade_for_client(Response(1, 2, EventPage((), 90, 80, 80)), version).result
    assert to_list(page)[2:] == ([90, 80, 80] if (version or 0) >= versions.START_REVISION else [90, 80])
