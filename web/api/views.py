"""What the API answers: leases, names, events and nodes as objects that always have the same keys."""

import base64
import datetime as dt
from typing import Any

from ...client.aio.client import Lease
from ...client.overview import Overview
from ...client.sansio.watch import Missed
from ...client.status import NodeStatus
from ...client.views import Description, Lapse, LeaseView
from ...core.wire.events import Event
from ...core.wire.reasons import in_words
from ...core.wire.resources import Mode, Resource
from .idempotency import is_marker


def lease_json(lease: LeaseView) -> dict[str, Any]:
    """Return a lease, or a claim that waits for one."""
    return _lease_json(
        lease, waiting=lease.waiting, ttl=lease.ttl, expires_in=lease.expires_in, held_for=lease.held_for
    )


def acquired_json(lease: Lease, ttl: float) -> dict[str, Any]:
    """Return a lease that was just acquired."""
    return _lease_json(lease, waiting=False, ttl=ttl, expires_in=lease.remaining(), held_for=0.0)


def _lease_json(lease: LeaseView | Lease, **times: float) -> dict[str, Any]:
    return {
        "token": lease.token or None,
        "name": lease.name,
        "path": list(lease.path),
        "namespace": lease.namespace,
        "holder": lease.holder,
        **times,
        "resources": [_resource_json(resource) for resource in lease.resources if not is_marker(resource.path)],
        **data_fields(lease.data),
    }


def name_json(namespace: str, path: tuple[str, ...], about: Description) -> dict[str, Any]:
    """Return all about a name."""
    semaphore = {"limit": about.limit, "units": about.units, "created": about.created}
    return {
        "name": "/".join(path),
        "path": list(path),
        "namespace": namespace,
        "leases": [lease_json(lease) for lease in about.leases],
        "closed_for": about.closed_for,
        "lapsed": about.lapse and _lapse_json(about.lapse),
        "pins": list(about.pins),
        "semaphore": semaphore if about.limit else None,
        "register_version": about.version or None,
    }


def overview_json(found: Overview) -> dict[str, Any]:
    """Return what is held and waited for."""
    return {
        "held": found.held,
        "waiting": found.waiting,
        "oldest": [lease_json(lease) for lease in found.oldest],
        "queues": [
            {
                "namespace": queue.namespace,
                "name": "/".join(queue.path),
                "path": list(queue.path),
                "waiting": queue.waiting,
                "longest": queue.longest,
            }
            for queue in found.queues
        ],
    }


def event_json(event: Event) -> dict[str, Any]:
    """Return an event."""
    when = dt.datetime.fromtimestamp(event.wall_ms / 1000, dt.UTC) if event.wall_ms else None
    return {
        "revision": event.revision,
        "kind": event.kind,
        "time": when and when.isoformat(timespec="milliseconds"),
        "namespace": event.namespace,
        "name": "/".join(event.path),
        "path": list(event.path),
        "others": [list(path) for path in event.others if not is_marker(path)],
        "holder": event.holder,
        "token": event.token or None,
        "session": event.session or None,
        "why": in_words(event),
    }


def missed_json(missed: Missed) -> dict[str, Any]:
    """Return which events the service does not keep any more."""
    return {"first": missed.first, "last": missed.last, "count": missed.count}


def node_json(node: NodeStatus, leader: int) -> dict[str, Any]:
    """Return how a node is; if it does not answer, only its endpoint and why."""
    answer = node.answer
    return {
        "endpoint": node.endpoint,
        "error": node.error or None,
        "node": answer and answer.node,
        "leads": answer is not None and answer.node == leader,
        "version": answer and answer.version,
        "revision": answer and answer.revision,
        "held": answer and answer.held,
        "waiting": answer and answer.waiting,
        "sessions": answer and answer.sessions,
    }


def data_fields(data: bytes) -> dict[str, str | None]:
    """Return data as text if it is text, and in base64."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        text = None
    return {"data": text, "data_base64": base64.b64encode(data).decode()}


def _resource_json(resource: Resource) -> dict[str, Any]:
    count = resource.count if resource.mode == Mode.COUNT else None
    return {"path": list(resource.path), "mode": Mode(resource.mode).name.lower(), "count": count}


def _lapse_json(lapse: Lapse) -> dict[str, Any]:
    return {
        "holder": lapse.holder,
        "token": lapse.token,
        "why": lapse.why,
        "ended_ago": lapse.ended_ago,
        "held_for": lapse.held_for,
    }
