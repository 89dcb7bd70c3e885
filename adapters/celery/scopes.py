"""What sets two calls with equal arguments apart: their headers, their queue, their expiry and when they are due."""

import datetime as dt
import uuid
from collections.abc import Collection, Mapping
from typing import Any, Final, cast

from celery.app.routes import MapRoute

from ...client.errors import BadRequest
from .names import Scope, hash_options
from .put_back import DEATH_HEADERS

RESERVED_HEADER: Final = "lessor_reserved"

SCOPE_HEADER: Final = "lessor_scope"
"""A worker could not compute a call's scope, because it gets further headers and no `countdown`. The header also names
its task, which may pass all its headers on to another."""

_IGNORED_HEADERS: Final = frozenset(
    {RESERVED_HEADER, SCOPE_HEADER, "celery_beat_task", "periodic_task_name"}
    | {"traceparent", "tracestate", "baggage", "b3", "newrelic", "uber-trace-id", "x-amzn-trace-id"}
    | {"x-delivery-count"}
)
_IGNORED_PREFIXES: Final = ("sentry-", "x-b3-", "x-datadog-", *DEATH_HEADERS)
"""The headers of this adapter, beat, tracing and RabbitMQ say nothing about the work. When in doubt, one counts."""

_DESTINATION: Final = ("queue", "exchange", "routing_key")


def get_ignored_headers(task: Any) -> Collection[str]:
    """Return a task's `unique_ignore_headers`, or raise BadRequest if that is invalid."""
    names = task.unique_ignore_headers
    if not isinstance(names, list | tuple | set | frozenset) or not all(isinstance(name, str) for name in names):
        example = [names if isinstance(names, str) else "request_id"]
        raise BadRequest(
            f"unique_ignore_headers of the task {task.name or type(task).__name__} must be a list of names such as "
            f"{example}, got {names!r:.80}"
        )
    return cast("Collection[str]", names)


def compute_scope(task: Any, options: Mapping[str, Any], routed: Mapping[str, Any]) -> Scope:
    """Return a call's scope, given its options before and after routing. What every call of its task has is omitted."""
    own, place = _find_own_route(task), dict[str, object]()
    if (headers := _select_headers(task, routed)) != _select_headers(task, own):
        place["headers"] = headers
    if (destination := _name_destination(task.app, routed)) != _name_destination(task.app, own):
        place["destination"] = destination
    if (expires := options.get("expires", task.expires)) != task.expires:
        place["expires"] = _normalize_time(expires)
    if options.get("ignore_result", task.ignore_result) != task.ignore_result:  # or a duplicate's `get` would hang
        place["ignore_result"] = options["ignore_result"]
    due = options.get("countdown") or options.get("eta")
    return Scope(_hash(task, place), _hash(task, {"due": _normalize_time(due)} if due else {}))


def read_scope(task: Any) -> Scope:
    """Return the scope of the message that a worker is handling."""
    request = task.request
    headers = request.headers or {}  # with Sentry, these lack ours; with Celery's first protocol, only these have them
    if text := request.get(SCOPE_HEADER) or headers.get(SCOPE_HEADER):
        match str(text).split("/", 2):
            case [place, due, task_id] if task_id == str(request.id):
                return Scope(place, due)
    elif request.get(RESERVED_HEADER, headers.get(RESERVED_HEADER)) is not None:  # queued by 0.14.0 or earlier
        return Scope()
    # From `send_task`. If it is a tenant's, its run must not swallow a call without that header.
    found = _select_headers(task, {"headers": headers})
    return Scope(_hash(task, {"headers": found} if found else {}))


def add_scope(headers: Mapping[str, Any] | None, scope: Scope, task_id: object) -> dict[str, Any]:
    return {**(headers or {}), SCOPE_HEADER: f"{scope.place}/{scope.due}/{task_id}"}


def _select_headers(task: Any, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the headers that count, including Celery's stamps."""
    ignored = get_ignored_headers(task)

    def select(headers: Mapping[str, Any]) -> dict[str, Any]:
        return {
            name: value
            for name, value in headers.items()
            if value is not None and name not in ignored
            if (lowered := str(name).lower()) not in _IGNORED_HEADERS and not lowered.startswith(_IGNORED_PREFIXES)
        }

    stamps = {name: options.get(name) for name in options.get("stamped_headers") or ()}
    found = select({**stamps, **(options.get("headers") or {})})
    if isinstance(found.get("headers"), Mapping):  # older Celery needed them nested, so Sentry puts a copy there
        nested = select(found.pop("headers"))
        if others := {name: value for name, value in nested.items() if found.get(name) != value}:
            found["headers"] = others
    return found


def _find_own_route(task: Any) -> dict[str, Any]:
    """Return where a call without options goes. A router that is a function may decide otherwise for each call."""
    routes = (table(task.name) for table in task.app.amqp.routes if isinstance(table, MapRoute))
    route: dict[str, Any] = next((route for route in routes if route is not None), {})
    return route | {name: value for name in _DESTINATION if (value := getattr(task, name, None)) is not None}


def _name_destination(app: Any, route: Mapping[str, Any]) -> list[object]:
    queue, exchange = route.get("queue") or app.conf.task_default_queue, route.get("exchange")
    if isinstance(queue, str):
        queue = app.amqp.queues.get(queue, queue)
    name = getattr(queue, "alias", None) or getattr(queue, "name", queue)  # a broadcast's name differs in each process
    return [name, getattr(exchange, "name", exchange), route.get("routing_key")]


def _normalize_time(when: float | str | dt.datetime | None) -> float | str | None:
    """Return one form for all the ways to write a number of seconds, or a moment."""
    if isinstance(when, str):
        when = dt.datetime.fromisoformat(when)
    if isinstance(when, dt.datetime):
        return (when.astimezone(dt.UTC) if when.tzinfo else when).isoformat()
    return None if when is None else float(when)


def _hash(task: Any, values: Mapping[str, object]) -> str:
    try:
        return hash_options(task.name, values) if values else ""
    except BadRequest:  # a header that cannot be compared equals no other
        return uuid.uuid4().hex
