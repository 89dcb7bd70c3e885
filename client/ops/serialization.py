"""The JSON forms of events, waiters and payloads, shared by the CLI and the web API."""

from typing import Any, Final
lazy import base64
lazy import datetime as dt

from ...core.wire.events import Event
from ...core.wire.reasons import format_reason
from ..views import LeaseView

_SUMMARY_KEYS: Final = (
    "revision",
    "kind",
    "time",
    "namespace",
    "name",
    "path",
    "others",
    "holder",
    "token",
    "session",
    "why",
)


def serialize_event(event: Event, estimated_time: dt.datetime | None = None) -> dict[str, Any]:
    """Return the form that `lessor watch --json` prints. `estimated_time` is used if the event has no timestamp."""
    timestamp = dt.datetime.fromtimestamp(event.wall_ms / 1000, dt.UTC) if event.wall_ms else estimated_time
    return {
        "revision": event.revision,
        "kind": event.kind,
        "namespace": event.namespace,
        "name": "/".join(event.path),
        "path": list(event.path),
        "others": [list(path) for path in event.others],
        "holder": event.holder,
        "token": event.token,
        "claim": event.claim,
        "session": event.session,
        "slot": event.slot,
        "clock_ms": event.clock_ms,
        "expires_at_ms": event.expires_at_ms,
        "why": format_reason(event),
        "cause": event.cause,
        "who": event.who,
        "address": event.address,
        "time": timestamp and timestamp.isoformat(timespec="milliseconds"),
        "time_estimated": not event.wall_ms,
    }


def summarize_event(event: Event) -> dict[str, Any]:
    """Return the shorter form used by the web API, in which a missing token or session is null instead of 0."""
    fields = serialize_event(event) | {"token": event.token or None, "session": event.session or None}
    return {key: fields[key] for key in _SUMMARY_KEYS}


def location_fields(namespace: str, path: tuple[str, ...]) -> dict[str, Any]:
    return {"name": "/".join(path), "path": list(path), "namespace": namespace}


def waiter_fields(view: LeaseView) -> dict[str, Any]:
    """Return the JSON fields that say how a claim is waiting."""
    any_of = view.any_of and dict(zip(("count", "size"), view.any_of, strict=True))
    return {"unresponsive_for": view.unresponsive_for, "passed_over": view.passed_over, "any_of": any_of}


def decode_text(data: bytes) -> str | None:
    """Return a payload as text, or None if it is not UTF-8."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return None


def data_fields(data: bytes | None) -> dict[str, Any]:
    """Return the JSON fields for a payload: its text, or null if it is not UTF-8, and its base64 encoding."""
    return {
        "data": None if data is None else decode_text(data),
        "data_base64": None if data is None else base64.b64encode(data).decode(),
    }
