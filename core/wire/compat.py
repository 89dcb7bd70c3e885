"""Downgrades messages for clients that announce an older state version, or none at all.

Clients drop any message with an unknown field, and display only the code for a failure that they do not recognize. The
version 1 format (release 0.1.0) omits all later fields and spells out causes as English text. State version 1 stores
results in that format too.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final, TypeVar

from . import versions
from .access import AccessRule, KeyInfo, KeyPage
from .events import Event
from .reasons import explains_marks, format_reason
from .requests import Notice, Response, StatusResponse
from .resources import Resource
from .results import (
    Blocker,
    Blockers,
    ClaimInfo,
    ClaimPage,
    ClaimStatus,
    Completed,
    Declined,
    Denied,
    EventPage,
    Failed,
    PathInfo,
    Picked,
    Pong,
    RecordPage,
    RegisterInfo,
    SearchPage,
    SessionOpened,
    Tombstone,
    TombstoneInfo,
    Transacted,
    Valid,
    truncate_detail,
)

T = TypeVar("T")

_VERSION_4_FAILURES: Final = ("state_full", "bytes_of_key")

_VERSION_9_FAILURES: Final = ("marks_of_key", "marks_in_namespace", "marks_amended")


def downgrade_for_client(message: Any, version: int | None) -> Any:
    """Downgrade a message for a client. `version` is the version that it announced, or None if it has not done so."""
    if (version or 0) < versions.POOL_WAITS:
        message = _downgrade_claims(message)
    if isinstance(message, Response) and (version or 0) < versions.RESERVES:
        match message.result:
            case KeyPage(keys, cursor):
                keys = tuple(replace(key, permits=0, other_marks=0, mark_bytes=0) for key in keys)
                message = replace(message, result=KeyPage(keys, cursor))
            case Failed(_, "", (details,)) as failed if explains_marks(details):
                message = replace(message, result=replace(failed, message=truncate_detail(format_reason(failed))))
    if isinstance(message, Response) and (version or 0) < versions.MARKS:
        match message.result:
            case KeyPage(keys, cursor):
                message = replace(message, result=KeyPage(tuple(replace(key, claims_used=0) for key in keys), cursor))
            case Failed(_, "", (details,)) as failed if details.kind in _VERSION_9_FAILURES:
                message = replace(message, result=replace(failed, message=truncate_detail(format_reason(failed))))
    if isinstance(message, Response) and (version or 0) < versions.START_REVISION:
        match message.result:
            case EventPage(events, cursor, missed_upto, start) if start:
                message = replace(message, result=EventPage(events, cursor, missed_upto))
    if isinstance(message, Response) and (version or 0) < versions.HOLDER_IDENTITY:
        message = Response(message.number, message.clock_ms, message.result, message.cluster)
    if isinstance(message, Response) and (version or 0) < versions.BYTE_QUOTAS:
        match message.result:
            case KeyPage(keys, cursor):
                message = replace(message, result=KeyPage(tuple(map(_strip_byte_quota, keys)), cursor))
            case Failed(_, _, (details,)) if details.kind in _VERSION_4_FAILURES:
                message = replace(message, result=downgrade_to_v1(message.result))
    return downgrade_to_v1(message) if version is None else message


def _downgrade_claims(item: Any) -> Any:
    """Remove what state version 10 has added to the claims in a message."""
    match item:
        case Response():
            result = _downgrade_claims(item.result)
            return item if result is item.result else replace(item, result=result)
        case ClaimStatus():
            return replace(item, paths=(), permits=()) if item.paths or item.permits else item
        case Notice():
            status = _downgrade_claims(item.status)
            return item if status is item.status else replace(item, status=status)
        case ClaimInfo() if item.orphaned or item.unresponsive_since_ms or item.passed_over or item.pool_size:
            return _convert_claim_info(item)
        case Blocker(claims=(info,)) if info.pool_size:  # an older client would think that it needs all the names
            only = replace(info, path=item.path, resources=(Resource(item.path),))
            return replace(item, claims=(_convert_claim_info(only),))
        case Pong() | ClaimPage() | SessionOpened() | Blocker() if item.claims:
            claims: Any = tuple(map(_downgrade_claims, item.claims))
            return replace(item, claims=claims)
        case Valid():
            return Valid(_downgrade_claims(item.claim))
        case SearchPage():
            return replace(item, rows=tuple(map(_downgrade_claims, item.rows)))
        case Blockers():
            known = [blocker for blocker in item.blockers if blocker.reason != "unresponsive"]
            return Blockers(_downgrade_claims(item.claim), tuple(map(_downgrade_claims, known)), item.complete)
        case _:
            return item


def _convert_claim_info(info: ClaimInfo) -> ClaimInfo:
    return replace(info, orphaned=False, unresponsive_since_ms=0, passed_over=False, pool_size=0, pool_count=0)


def _strip_byte_quota(info: KeyInfo) -> KeyInfo:
    return KeyInfo(info.number, info.name, AccessRule(info.rule.keys, info.rule.grants, info.rule.quota))


def downgrade_to_v1(message: T) -> T:
    """Convert a message, or a value nested in one, to the version 1 format."""
    convert = _CONVERTERS.get(type(message))
    return message if convert is None else convert(message)


def _convert_all(values: tuple[T, ...]) -> tuple[T, ...]:
    return tuple(map(downgrade_to_v1, values))


def _convert_status(status: StatusResponse) -> StatusResponse:
    status = status.for_version(versions.FIRST)
    return replace(status, state_version=versions.FIRST, identity=0, members=(), joined_as=0, epoch=0, refusal="")


def _convert_event(event: Event) -> Event:
    return Event(
        event.revision,
        event.slot,
        event.clock_ms,
        event.kind,
        event.namespace,
        event.path,
        event.claim,
        event.token,
        event.session,
        event.holder,
        event.expires_at_ms,
        event.others,
        format_reason(event),
    )


def _convert_claim_status(status: ClaimStatus) -> ClaimStatus:
    if not (status.cause or status.taken_over_by or status.pinned or status.units or status.paths):
        return status
    timing = (status.expires_at_ms, status.waiters_ahead, status.ttl_ms, status.hold_until_ms)
    return ClaimStatus(status.claim, status.phase, status.token, *timing, format_reason(status))


def _convert_denied(denied: Denied) -> Denied:
    if not (denied.namespace or denied.paths or denied.tombstones):
        return denied
    return Denied(denied.holder, denied.token, denied.expires_at_ms, truncate_detail(format_reason(denied)))


def _convert_failed(failed: Failed) -> Failed:
    if failed.message and not failed.details:
        return failed
    return Failed(failed.code, truncate_detail(format_reason(failed)))


def _convert_declined(declined: Declined) -> Declined:
    if declined.reason and not declined.details:
        return declined
    return Declined(declined.part, declined.index, truncate_detail(format_reason(declined)))


def _convert_tombstone(tombstone: Tombstone) -> Tombstone:
    timing = (tombstone.since_ms, tombstone.ended_at_ms, tombstone.closed_until_ms)
    return Tombstone(tombstone.claim, tombstone.holder, tombstone.token, *timing, format_reason(tombstone))


def _convert_path_info(info: PathInfo) -> PathInfo:
    return PathInfo(
        info.limit, info.ephemeral, info.units, info.data, info.version, info.pins, _convert_all(info.tombstones)
    )


def _convert_claim_page(page: ClaimPage) -> ClaimPage:
    return ClaimPage(_convert_all(page.claims), page.waiting, page.cursor, page.revision, _convert_all(page.path_info))


_CONVERTERS: Final[dict[type, Callable[[Any], Any]]] = {
    Response: lambda response: Response(response.number, response.clock_ms, downgrade_to_v1(response.result)),
    Notice: lambda notice: Notice(notice.session, notice.clock_ms, downgrade_to_v1(notice.status)),
    StatusResponse: _convert_status,
    Event: _convert_event,
    EventPage: lambda page: EventPage(_convert_all(page.events), page.cursor, page.missed_upto),
    ClaimStatus: _convert_claim_status,
    Pong: lambda pong: Pong(pong.expires_at_ms, _convert_all(pong.claims)) if pong.claims else pong,
    Picked: lambda picked: Picked(picked.index, _convert_claim_status(picked.status)),
    Denied: _convert_denied,
    Failed: _convert_failed,
    Declined: _convert_declined,
    Completed: lambda result: Completed(_convert_all(result.refusals)),
    Transacted: lambda transacted: Transacted(_convert_all(transacted.results)),
    Tombstone: _convert_tombstone,
    TombstoneInfo: lambda info: replace(info, tombstone=_convert_tombstone(info.tombstone)),
    PathInfo: _convert_path_info,
    ClaimInfo: _convert_claim_info,
    Valid: lambda valid: Valid(_convert_claim_info(valid.claim)),
    SessionOpened: lambda opened: replace(opened, claims=_convert_all(opened.claims)),
    ClaimPage: _convert_claim_page,
    RegisterInfo: lambda info: replace(info, data=b"") if info.data else info,
    RecordPage: lambda page: RecordPage(_convert_all(page.records), page.cursor),
    SearchPage: lambda page: replace(page, rows=_convert_all(page.rows)),
    Blocker: lambda item: replace(item, claims=_convert_all(item.claims), tombstones=_convert_all(item.tombstones)),
    Blockers: lambda item: Blockers(_convert_claim_info(item.claim), _convert_all(item.blockers), item.complete),
}
"""All other types are unchanged since version 1. A test checks every type against that format."""
