"""JSON serializers for API responses. Objects of the same kind always have the same keys."""

import re
from typing import Any, Final

from ...client.aio.client import Lease
from ...client.aio.inspector import Inspector
from ...client.operations import to_namespace, to_session
from ...client.ops.serialization import data_fields, location_fields, summarize_event, waiter_fields
from ...client.ops.status import ClusterStatus, NodeStatus, describe_role
from ...client.overview import Overview
from ...client.sansio.watch import Missed
from ...client.views import Description, Lapse, LeaseView
from ...core.bookkeeping import is_marker
from ...core.diagnostics.diagnosis import newest_status
from ...core.latest_events import LatestEvents
from ...core.text import format_name
from ...core.wire.events import Event
from ...core.wire.resources import Mode, Resource
from ...core.wire.results import Blocker, Blockers, NamespaceInfo, SemaphoreInfo, SessionInfo
from ..callers import find_caller_host

NAMESPACE_SETTINGS: Final = ("lock_delay", "default_ttl", "ttl_max", "session_grace", "claims_max")

DEFAULT_HOLDER_PATTERN: Final = re.compile(r"(?P<host>[\w.-]+):\d+")
"""A client's default holder name is its host and process ID. It reveals the host when no session does."""


def serialize_lease(lease: LeaseView) -> dict[str, Any]:
    """Serialize a held lease or a waiting claim."""
    return _lease_fields(
        lease,
        lease.claim,
        lease.session,
        waiting=lease.waiting,
        ttl=lease.ttl,
        expires_in=lease.expires_in,
        held_for=lease.held_for,
        orphaned=lease.orphaned,
        **waiter_fields(lease),
    )


def serialize_grant(lease: Lease, ttl: float) -> dict[str, Any]:
    """Serialize a newly acquired lease."""
    record = lease._record  # noqa: SLF001 - Lease does not expose its claim and session numbers
    times = {"ttl": ttl, "expires_in": lease.remaining(), "held_for": 0.0}
    healthy = {"orphaned": False, "unresponsive_for": None, "passed_over": False, "any_of": None}
    return _lease_fields(lease, record.claim, record.session, waiting=False, **times, **healthy)


def _lease_fields(lease: LeaseView | Lease, claim: int, session: int, **state: object) -> dict[str, Any]:
    return {
        "token": lease.token or None,
        **location_fields(lease.namespace, lease.path),
        "holder": lease.holder,
        **state,
        "resources": [_serialize_resource(resource) for resource in lease.resources if not is_marker(resource.path)],
        **data_fields(lease.data),
        "claim": claim,
        "session": session or None,
        **mode_fields(lease.resources[0].mode, lease.resources[0].count),
    }


def name_fields(namespace: str, path: tuple[str, ...]) -> dict[str, Any]:
    return {"namespace": namespace, "name": "/".join(path), "path": list(path)}


def mode_fields(mode: int, count: int) -> dict[str, Any]:
    return {"mode": Mode(mode).name.lower(), "units": count if mode == Mode.COUNT else None}


def serialize_name(namespace: str, path: tuple[str, ...], description: Description) -> dict[str, Any]:
    semaphore = {"limit": description.limit, "units": description.units, "created": description.created}
    return {
        **location_fields(namespace, path),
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
        "marks": overview.marks,
        "oldest": [serialize_lease(lease) for lease in overview.oldest],
        "queues": [
            {**name_fields(queue.namespace, queue.path), "waiting": queue.waiting, "longest": queue.longest}
            for queue in overview.queues
        ],
    }


def serialize_session(info: SessionInfo, clock_ms: int, standbys: int) -> dict[str, Any]:
    session = to_session(info)
    return {
        "session": session.number,
        "namespace": session.namespace,
        "holder": session.holder or None,
        "host": session.host or None,
        "description": session.description,
        "timeout": session.timeout,
        "expires_in": max(0, info.expires_at_ms - clock_ms) / 1000,
        "held": session.held,
        "waiting": max(0, session.waiting - standbys),
    }


def serialize_semaphore(info: SemaphoreInfo) -> dict[str, Any]:
    return {
        **name_fields(info.namespace, info.path),
        "limit": info.limit,
        "units": info.units,
        "waiting": info.waiting,
        "created": info.number > 0,
        **data_fields(info.data),
    }


def serialize_namespace(info: NamespaceInfo, standbys: int) -> dict[str, Any]:
    namespace = to_namespace(info)
    return {
        "name": namespace.name,
        "created": namespace.created,
        "claims": namespace.claims,
        "standbys": min(standbys, namespace.claims),
        "sessions": namespace.sessions,
        "settings": {name: getattr(namespace, name) or None for name in NAMESPACE_SETTINGS},
    }


def serialize_blockers(result: Blockers, inspector: Inspector) -> dict[str, Any]:
    return {
        "lease": serialize_lease(inspector.to_view(result.claim)),
        "complete": result.complete,
        "blockers": [_serialize_blocker(blocker, result.claim.namespace, inspector) for blocker in result.blockers],
    }


def _serialize_blocker(blocker: Blocker, namespace: str, inspector: Inspector) -> dict[str, Any]:
    lease = inspector.to_view(blocker.claims[0]) if blocker.claims else None
    tombstone = blocker.tombstones[0] if blocker.tombstones else None
    holder = lease.holder if lease else tombstone.holder if tombstone else ""
    is_semaphore = blocker.limit and blocker.reason != "rate_limit"
    default_holder = DEFAULT_HOLDER_PATTERN.fullmatch(holder)
    return {
        "depth": blocker.depth,
        "blocks": blocker.blocks,
        "reason": blocker.reason,
        "text": _describe_blocker(blocker),
        **name_fields(namespace, blocker.path),
        **({"name": None, "path": None} if blocker.reason in ("hidden", "unresponsive") else {}),
        "lease": lease and serialize_lease(lease),
        "holder": holder or None,
        # The session of a lease that was taken through `lessor web` is on that server's host, not on its holder's.
        "host": find_caller_host(holder) or blocker.host or (default_holder and default_holder["host"]),
        "pins": list(blocker.pins),
        "semaphore": {"limit": blocker.limit, "units": blocker.units} if is_semaphore else None,
        "closed_for": tombstone and max(0, tombstone.closed_until_ms - inspector.clock_ms) / 1000,
    }


def _describe_blocker(blocker: Blocker) -> str:
    name = format_name(blocker.path)
    match blocker:
        case Blocker(reason="queued", claims=(claim,)) if claim.passed_over:
            return f"{claim.holder!r} is passed over, but will be ahead for {name} if it returns"
        case Blocker(reason="queued", claims=(claim,)):
            return f"{claim.holder!r} is ahead in the queue for {name}"
        case Blocker(reason="capacity", claims=(claim,)):
            units = sum(resource.units for resource in claim.resources if resource.path == blocker.path)
            return f"{claim.holder!r} holds {units} of the {blocker.limit} units of {name}"
        case Blocker(reason="marked", claims=(claim,)):
            return f"{name} has a mark, which {claim.holder!r} set"
        case Blocker(reason="rate_limit"):
            return f"{blocker.units} of the {blocker.limit} units in the rate limit of {name} are used"
        case Blocker(reason="unresponsive"):
            return "its client is unresponsive, and will not be served until it returns"
        case Blocker(claims=(claim,)):
            return f"{claim.holder!r} holds {name}"
        case Blocker(tombstones=(tombstone,)) if tombstone.token:
            return f"{name} is in its lock delay, because {tombstone.holder!r} lost its lease"
        case Blocker(tombstones=(_,)):
            return f"{name} is blocked, because the cluster was recently restored from a backup"
        case _:
            return "it is blocked by a claim that this server's key may not see"


def serialize_event(event: Event) -> dict[str, Any]:
    others = [list(path) for path in event.others if not is_marker(path)]
    return summarize_event(event) | {"others": others, "cause": event.cause or None}


def serialize_history(latest: LatestEvents) -> dict[str, Any]:
    return {
        "events": list(map(serialize_event, latest.events)),
        "revision": latest.revision,
        "next": latest.rest or None,
        "has_gaps": latest.has_gaps,
    }


def serialize_missed(missed: Missed) -> dict[str, Any]:
    """Serialize a range of events that the cluster no longer retains."""
    return {"first": missed.first, "last": missed.last, "count": missed.count}


def serialize_node(node: NodeStatus, cluster: ClusterStatus) -> dict[str, Any]:
    """Serialize a node's status. An unreachable node has only an endpoint, an error and, if known, its member ID."""
    status = node.response
    members = newest_status(cluster.responses).members if cluster.responses else ()
    counters = {counter.name: counter.value for counter in status.counters} if status else {}
    return {
        "endpoint": node.endpoint,
        "error": node.error or None,
        "key_refused": node.key_refused,
        "node": status and status.node,
        "member": next((member.node for member in members if member.endpoint == node.endpoint), None),
        "leads": status is not None and status.node == cluster.leader,
        "role": status and describe_role(status, cluster),
        "lag": status and max(other.applied_upto for other in cluster.responses) - status.applied_upto,
        "uptime": counters["uptime_us"] / 1e6 if "uptime_us" in counters else None,
        "disk_free_bytes": counters.get("disk_free_bytes"),
        "version": status and status.version,
        "revision": status and status.revision,
        "held": status and status.held,
        "waiting": status and status.waiting,
        "sessions": status and status.sessions,
    }


def serialize_other_members(cluster: ClusterStatus) -> list[dict[str, Any]]:
    """Describe the members that were not asked, as the others see them. This server may be unable to reach them."""
    if not cluster.responses:
        return []
    newest = newest_status(cluster.responses)
    peers = [status for status in cluster.responses if status.identity == newest.identity]
    heard = {member.node for status in peers for member in status.members if member.heard}
    asked = {status.node for status in peers} | {node.endpoint for node in cluster.nodes}
    others = [member for member in newest.members if asked.isdisjoint((member.node, member.endpoint))]
    return [{"member": member.node, "endpoint": member.endpoint, "heard": member.node in heard} for member in others]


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
