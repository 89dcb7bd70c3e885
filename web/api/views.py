"""JSON serializers for API responses. Objects of the same kind always have the same keys."""

from typing import Any

from ...client.aio.client import Lease
from ...client.overview import Overview
from ...client.sansio.watch import Missed
from ...client.serialization import data_fields, summarize_event
from ...client.status import NodeStatus
from ...client.views import Description, Lapse, LeaseView
from ...core.wire.events import Event
from ...core.wire.resources import Mode, Resource
from .idempotency import is_marker


def serialize_lease(lease: LeaseView) -> dict[str, Any]:
    """Serialize a held lease or a waiting claim."""
    return _lease_fields(
        lease, waiting=lease.waiting, ttl=lease.ttl, expires_in=lease.expires_in, held_for=lease.held_for
    )


def serialize_grant(lease: Lease, ttl: float) -> dict[str, Any]:
    """Serialize a newly acquired lease."""
    return _lease_fields(lease, waiting=False, ttl=ttl, expires_in=lease.remaining(), held_for=0.0)


def _lease_fields(lease: LeaseView | Lease, **state: float) -> dict[str, Any]:
    return {
        "token": lease.token or None,
        "name": lease.name,
        "path": list(lease.path),
        "namespace": lease.namespace,
        "holder": lease.holder,
        **state,
        "resources": [_serialize_resource(resource) for resource in lease.resources if not is_marker(resource.path)],
        **data_fields(lease.data),
    }


def serialize_name(namespace: str, path: tuple[str, ...], description: Description) -> dict[str, Any]:
    semaphore = {"limit": description.limit, "units": description.units, "created": description.created}
    return {
        "name": "/".join(path),
        "path": list(path),
        "namespace": namespace,
        "leases": [serialize_lease(lease) for lease in description.leases],
        "closed_for": description.closed_for,
        "lapsed": description.lapse and _serialize_lapse(description.lapse),
        "pins": list(description.pins),
        "semaphore": semaphore if description.limit else None,
        "register_version": description.version or None,
    }


def serialize_overview(overview: Overview) -> dict[str, Any]:
    return {
        "held": overview.held,
        "waiting": overview.waiting,
        "oldest": [serialize_lease(lease) for lease in overview.oldest],
        "queues": [
            {
                "namespace": queue.namespace,
                "name": "/".join(queue.path),
                "path": list(queue.path),
                "waiting": queue.waiting,
                "longest": queue.longest,
            }
            for queue in overview.queues
        ],
    }


def serialize_event(event: Event) -> dict[str, Any]:
    return summarize_event(event) | {"others": [list(path) for path in event.others if not is_marker(path)]}


def serialize_missed(missed: Missed) -> dict[str, Any]:
    """Serialize a range of events that the cluster no longer retains."""
    return {"first": missed.first, "last": missed.last, "count": missed.count}


def serialize_node(node: NodeStatus, leader: int) -> dict[str, Any]:
    """Serialize a node's status. An unreachable node has only an endpoint and an error."""
    status = node.response
    return {
        "endpoint": node.endpoint,
        "error": node.error or None,
        "node": status and status.node,
        "leads": status is not None and status.node == leader,
        "version": status and status.version,
        "revision": status and status.revision,
        "held": status and status.held,
        "waiting": status and status.waiting,
        "sessions": status and status.sessions,
    }


def _serialize_resource(resource: Resource) -> dict[str, Any]:
    count = resource.count if resource.mode == Mode.COUNT else None
    return {"path": list(resource.path), "mode": Mode(resource.mode).name.lower(), "count": count}


def _serialize_lapse(lapse: Lapse) -> dict[str, Any]:
    return {
        "holder": lapse.holder,
        "token": lapse.token,
        "why": lapse.why,
        "ended_ago": lapse.ended_ago,
        "held_for": lapse.held_for,
    }
