"""Converts messages for clients of the first release: without later fields, and with causes as English text.

Clients of the first release drop a message with a field that they do not know. Version 1 of the state also uses these
forms.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final, TypeVar

from . import versions
from .access import AccessRule, KeyInfo, KeyPage
from .events import Event
from .reasons import in_words
from .requests import Answer, Notice, StatusAnswer
from .results import (
    About,
    ClaimPage,
    ClaimStatus,
    Declined,
    Denied,
    EventPage,
    Failed,
    Lapsed,
    Pong,
    Transacted,
    shortened,
)

T = TypeVar("T")


def as_first_release(message: T) -> T:
    """Return a message, or a part of one, as the first release would have sent it."""
    change = _CHANGES.get(type(message))
    return message if change is None else change(message)


def _all(parts: tuple[T, ...]) -> tuple[T, ...]:
    return tuple(map(as_first_release, parts))


def _answer(one: Answer) -> Answer:
    return Answer(one.number, one.clock_ms, as_first_release(one.result))


def _notice(one: Notice) -> Notice:
    return Notice(one.session, one.clock_ms, as_first_release(one.status))


def _event(one: Event) -> Event:
    return Event(
        one.revision,
        one.slot,
        one.clock_ms,
        one.kind,
        one.namespace,
        one.path,
        one.claim,
        one.token,
        one.session,
        one.holder,
        one.expires_at_ms,
        one.others,
        in_words(one),
    )


def _claim_status(one: ClaimStatus) -> ClaimStatus:
    if not (one.cause or one.by or one.pinned or one.units):
        return one
    times = (one.expires_at_ms, one.waiters_ahead, one.ttl_ms, one.hold_until_ms)
    return ClaimStatus(one.claim, one.phase, one.token, *times, in_words(one))


def _denied(one: Denied) -> Denied:
    if not (one.namespace or one.paths or one.lapsed):
        return one
    return Denied(one.holder, one.token, one.expires_at_ms, shortened(in_words(one)))


def _failed(one: Failed) -> Failed:
    return one if one.detail and not one.facts else Failed(one.code, shortened(in_words(one)))


def _declined(one: Declined) -> Declined:
    return one if one.reason and not one.facts else Declined(one.part, one.index, shortened(in_words(one)))


def _lapsed(one: Lapsed) -> Lapsed:
    times = (one.since_ms, one.ended_at_ms, one.closed_until_ms)
    return Lapsed(one.claim, one.holder, one.token, *times, in_words(one))


def _about(one: About) -> About:
    about = (one.limit, one.ephemeral, one.units, one.data, one.version, one.pins)
    return About(*about, _all(one.lapsed))


def _claim_page(one: ClaimPage) -> ClaimPage:
    return ClaimPage(one.claims, one.waiting, one.upto, one.revision, _all(one.about)) if one.about else one


_CHANGES: Final[dict[type, Callable[[Any], Any]]] = {
    Answer: _answer,
    Notice: _notice,
    StatusAnswer: lambda one: replace(
        one.for_version(versions.FIRST),
        state_version=versions.FIRST,
        identity=0,
        members=(),
        joined_as=0,
        epoch=0,
        refusal="",
    ),
    Event: _event,
    EventPage: lambda one: EventPage(_all(one.events), one.upto, one.missed_upto),
    ClaimStatus: _claim_status,
    Pong: lambda one: Pong(one.expires_at_ms, _all(one.claims)) if one.claims else one,
    Denied: _denied,
    Failed: _failed,
    Declined: _declined,
    Transacted: lambda one: Transacted(_all(one.results)),
    Lapsed: _lapsed,
    About: _about,
    ClaimPage: _claim_page,
}
"""What to change, by kind. All other kinds are unchanged since; a test compares each kind with the first release."""


# Converts messages for clients that announce an earlier state version, or none.
#
# Clients drop a message with a field that they do not know, and show the bare code of a refusal that they do not know.

_REFUSALS_OF_VERSION_4: Final = ("state_full", "bytes_of_key")


def for_client(message: Any, version: int | None) -> Any:
    """Return a message in a form that a client can read. `version`: what it has announced, None if nothing."""
    if isinstance(message, Answer) and (version or 0) < versions.BYTE_QUOTAS:
        match message.result:
            case KeyPage(keys, upto):
                message = replace(message, result=KeyPage(tuple(map(_without_bytes, keys)), upto))
            case Failed(_, _, (facts,)) if facts.about in _REFUSALS_OF_VERSION_4:
                message = replace(message, result=as_first_release(message.result))
    return as_first_release(message) if version is None else message


def _without_bytes(info: KeyInfo) -> KeyInfo:
    return KeyInfo(info.number, info.name, AccessRule(info.rule.keys, info.rule.grants, info.rule.quota))
