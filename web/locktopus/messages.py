"""Locktopus protocol messages: JSON in text frames, parsed the same way the Locktopus server parses them."""

import json
from dataclasses import dataclass
from typing import Any, Final

from ...core import limits
from ...core.errors import BadRequest
from ...core.wire.resources import Mode, Resource
from ...core.wire.validation import check_resource

# Actions
LOCK: Final = "lock"
RELEASE: Final = "release"

# Connection states
READY: Final = "ready"
ENQUEUED: Final = "enqueued"
ACQUIRED: Final = "acquired"

MODES: Final = {"r": Mode.READ, "read": Mode.READ, "w": Mode.WRITE, "write": Mode.WRITE}


@dataclass(frozen=True, slots=True)
class LocktopusRequest:
    """A request to lock resources or to release the current lock."""

    action: str
    resources: tuple[Resource, ...] = ()


def parse_request(text: str, state: str) -> LocktopusRequest:
    """Parse a client message. Raise BadRequest if it is malformed or its action is not allowed in `state`."""
    if len(text) > limits.WEB_MESSAGE_BYTES_MAX:
        raise BadRequest(f"the message must be at most {limits.WEB_MESSAGE_BYTES_MAX} bytes, got {len(text)}")
    try:
        message = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise BadRequest(f"the message is not valid JSON: {error}") from None
    if not isinstance(message, dict):
        raise BadRequest('the message must be a JSON object, such as {"action": "release"}')
    fields = _lowercase_keys(message)
    action = fields.get("action")
    if action not in (LOCK, RELEASE):
        raise BadRequest(f"invalid action: {action!r:.80}; expected {LOCK!r} or {RELEASE!r}")
    if (action == LOCK) != (state == READY):
        raise BadRequest(f"invalid action [{action}] in state [{state}]")
    return LocktopusRequest(action, _parse_resources(fields.get("resources")) if action == LOCK else ())


def encode_response(lock_id: int, action: str, state: str, token: int = 0) -> str:
    """Encode a response. `token` is the fencing token, which only an acquired lock has."""
    message: dict[str, Any] = {"id": str(lock_id), "action": action, "state": state}
    return json.dumps(message | ({"token": token} if token else {}))


def _parse_resources(items: Any) -> tuple[Resource, ...]:
    if not isinstance(items, list) or not items:
        raise BadRequest('nothing to lock: `resources` must be a list such as [{"type": "write", "path": ["a", "b"]}]')
    return tuple([_parse_resource(item) for item in items])


def _parse_resource(item: Any) -> Resource:
    fields = _lowercase_keys(item) if isinstance(item, dict) else {}
    lock_type, path = fields.get("type"), fields.get("path")
    mode = MODES.get(lock_type.lower()) if isinstance(lock_type, str) else None
    if mode is None:
        raise BadRequest(f"invalid lock type: {lock_type!r:.80}; expected 'read' or 'write'")
    if not isinstance(path, list) or not all(isinstance(segment, str) for segment in path):
        raise BadRequest(f"path must be a list of strings, got {path!r:.80}; use [] for the whole namespace")
    resource = Resource(tuple(path), mode)
    check_resource(resource)
    return resource


def _lowercase_keys(fields: dict[str, Any]) -> dict[str, Any]:
    # Field names are case-insensitive: some clients send `Resources`.
    return {name.lower(): value for name, value in fields.items()}
