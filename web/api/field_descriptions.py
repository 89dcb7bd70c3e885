"""What each field of the HTTP API means, for the OpenAPI specification and the reference that is generated from it."""

from typing import Any, Final

_COMMON: Final = {
    "cause": "A code for how the lease or wait ended, such as `expired`.",
    "claim": "The number that identifies the request for the lock, both while it waits and once it is granted.",
    "closed_for": "Seconds until a lock delay or a restore stops blocking the name.",
    "count": "The number of semaphore units, if the mode is `count`.",
    "created": "Whether it was created explicitly, and not just by being used.",
    "data": "The attached data as text, or null if it is not valid UTF-8.",
    "data_base64": "The attached data in Base64.",
    "end_ms": "The end of the time range.",
    "endpoint": "The node's address.",
    "expires_in": "Seconds until the lease expires, unless it is renewed. It is 0 for a waiting claim.",
    "held": "The number of held leases.",
    "held_for": "Seconds since the grant or, for a waiting claim, since it began to wait.",
    "history_start_ms": "The time from which the history is complete.",
    "holder": "The name by which the client identifies itself.",
    "host": "The holder's host, if known.",
    "level": "The severity.",
    "limit": "The semaphore's total number of units.",
    "mode": "How the name is locked: `write` is exclusive, `read` is shared, and `count` takes semaphore units.",
    "name": "The path as text, for display only. To refer to the same lock, send `path`.",
    "namespace": "The namespace.",
    "next": "The `cursor` for the next page, or null on the last. Rows that move meanwhile may repeat or be missed.",
    "node": "The ID of the node concerned, if any.",
    "notable_start_ms": "The time from which losses, long holds and long waits are known.",
    "now_ms": "The current time on the leader.",
    "path": "The segments of the lock's path.",
    "pins": "Who has pinned the path. A pin keeps leases from expiring.",
    "remedy": "What to do about it.",
    "resources": "Every path that the lease covers.",
    "semaphore": "The state of the semaphore, if the name is one.",
    "session": "The number of the client's session.",
    "sessions": "The number of open sessions.",
    "start_ms": "The start of the time range.",
    "text": "An explanation for people to read.",
    "token": "The lease's fencing token. A claim has none until it is granted.",
    "total": "The number of results on all pages together.",
    "ttl": "How many seconds the lease lasts after each renewal.",
    "units": "The number of semaphore units, if the mode is `count`.",
    "waiting": "The number of waiting claims.",
    "warnings": "Likely mistakes in the request. A slash in `name` gets one, because that name is not the path that it "
    "resembles.",
    "why": "Further details of the cause, such as the reason that an operator gave.",
}
"""The meanings that several objects share, by field."""

_LEASE: Final = {
    "waiting": "True if the claim is still in the queue, and false if it has been granted.",
    "orphaned": "True if the holder's session has timed out, as after a crash. A detached lease is never orphaned.",
    "unresponsive_for": "For how many seconds the client has been silent, if it seems to have gone.",
    "passed_over": "True if later claims may overtake this one: its client has gone, or its permit cannot fit in time.",
    "any_of": "Set while the claim waits for a pool. `resources` then lists at most 16 of the pool's names.",
}
_POOL: Final = {"count": "How many names the claim needs.", "size": "How many names the pool has."}
_USED: Final = "The number of units in use."
_PAGE: Final = "The results on this page."

_BY_OBJECT: Final = {
    "Acquire": {
        "name": "The name to lock. A slash in it does not make it a path.",
        "path": "The path to lock, as a list of segments.",
        "resources": "Several paths to lock together. Either all are granted, or none.",
        "timeout": "How long to wait if the lock is taken. The default is 0.",
        "ttl": "How long the lease lasts unless it is renewed.",
        "holder": "A name for you, which other clients see.",
        "mode": "How to lock the name.",
        "data": "Text to store with the lease, which other clients can read.",
    },
    "Acquire.resources": {"mode": "How to lock the name."},
    "Lease": _LEASE,
    "Grant": _LEASE,
    "Renewal": _LEASE,
    **dict.fromkeys(("Lease.any_of", "Grant.any_of", "Renewal.any_of"), _POOL),
    "Leases": {"leases": _PAGE},
    "Mark": {
        "holder": "Who set the mark.",
        "token": "The mark's token. To clear the mark, break this token as you would a lease.",
        "units": "The number of units, if the mark is a permit of a rate limit.",
        "set_ago": "Seconds since the mark was set.",
        "ends_in": "Seconds until the mark ends.",
    },
    "Marks": {"marks": _PAGE},
    "Session": {
        "description": "The client's description of itself.",
        "timeout": "How many seconds the session lasts without contact from its client.",
        "expires_in": "Seconds until the session expires, unless its client keeps it alive.",
    },
    "Sessions": {"sessions": _PAGE},
    "Semaphore": {"units": _USED},
    "Semaphores": {"semaphores": _PAGE},
    "Namespace": {
        "name": "The namespace's name.",
        "claims": "The number of claims in the namespace.",
        "standbys": "How many of those claims are replicas of a spread that queue for its planner's lock.",
        "settings": "The namespace's settings. Each is null unless it has been set.",
    },
    "Namespace.settings": {
        "lock_delay": "How long a name stays unavailable after its lease expires or is broken.",
        "default_ttl": "The TTL of leases that do not set one.",
        "ttl_max": "The maximum TTL.",
        "session_grace": "The extra time that sessions get after a change of leader.",
        "claims_max": "The maximum number of claims and marks.",
    },
    "Namespaces": {"namespaces": _PAGE},
    "Blocker": {
        "depth": "0 if it blocks the requested claim directly, 1 if it blocks one of those blockers, and so on.",
        "blocks": "The number of the claim that it keeps waiting.",
        "reason": "Why it blocks that claim: a conflicting lease is `held`, a semaphore is at `capacity`, an earlier "
        "waiter is `queued`, a `lock_delay` applies, the name is `marked`, a `rate_limit` is used up, or the blocker "
        "is `hidden` from the key.",
        "lease": "The lease or waiting claim that is in the way, if any.",
    },
    "Blocker.semaphore": {"units": _USED},
    "Blockers": {
        "lease": "The claim that you asked about.",
        "complete": "False if there were more than the 50 blockers that can be listed.",
        "blockers": "The blockers, each followed by whatever blocks it in turn.",
    },
    "Interval": {
        "kind": "Whether the client held the lock or waited for it.",
        "start_ms": "When the hold or wait began.",
        "end_ms": "When it ended, or null if it is still in progress.",
        "outcome": "How it ended, or null if it is still in progress.",
    },
    "Lane": {
        "omitted": "The number of older intervals that did not fit in the response.",
        "omitted_until_ms": "The time by which the omitted intervals had ended.",
        "intervals": "The holds and waits on this path, in the order in which they began.",
    },
    "Marker": {"kind": "What happened.", "time_ms": "When it happened.", "node": "The new leader, if it changed."},
    "Timeline": {
        "more_lanes": "Whether some names were left out.",
        "lanes": "One lane for each name.",
        "markers": "Lost leases and changes of leader, oldest first.",
    },
    "Activity": {
        "step": "The length of each bucket of time, in seconds.",
        "time_ms": "The start of each bucket.",
        "grants_per_second": "The rate of grants in each bucket, or null where there is no history.",
        "wait_mean": "The mean wait of the grants in each bucket, or null where there were none.",
        "wait_max": "The longest wait of the grants in each bucket, or null where there were none.",
        "losses": "The number of lost leases in each bucket, or null where there is no history.",
    },
    "Finding": {"check": "The name of the check.", "condition": "The name of the related condition, if any."},
    "Diagnosis": {
        "healthy": "Whether no check found a fault.",
        "faults": "The number of faults.",
        "warnings": "The number of warnings.",
        "findings": "The results of the checks.",
    },
    "Name": {
        "throttled": "The calls that wait for this name's rate limit, up to 2,000. They are not in `leases`.",
        "standbys": "The `claim` numbers of the waiters that are replicas of a spread, queued for its planner's lock.",
        "leases": "The holders, then the waiters in order, then leases on overlapping paths. A mark is listed too.",
        "held": "The number of holders that `leases` has without a `limit`.",
        "waiting": "The number of waiters that `leases` has without a `limit`.",
        "lapsed": "A lease that recently ended without being released, if any.",
        "register_version": "The version of the name's register, if it has one.",
        "mark": "The name's mark, if it has one.",
        "rate_limit": "The state of the rate limit, if the name is one.",
        "quotas": "The current period of each quota on this name, if it has been used.",
    },
    "Name.quotas": {
        "period": "The month, the day, or the time at which the period began.",
        "units": _USED,
        "resets_in": "Seconds until the period ends.",
    },
    "Name.lapsed": {"ended_ago": "Seconds since the lease ended.", "held_for": "How many seconds it was held."},
    "Name.semaphore": {"units": _USED},
    "Name.rate_limit": {
        "units": _USED,
        "per": "The period of the rate limit, in seconds.",
        "next_free_in": "Seconds until the oldest permit stops counting.",
    },
    "Node": {
        "error": "Why the node did not report its status. Most other fields are then null.",
        "key_refused": "Whether the node rejected the key of `lessor web`.",
        "node": "The ID that the node reports.",
        "member": "The ID that the cluster's member list has for this address.",
        "leads": "Whether the node is the leader.",
        "role": "The node's role, as `lessor status` shows it.",
        "lag": "How many log entries the node is behind the most advanced node.",
        "uptime": "Seconds since the node started.",
        "disk_free_bytes": "The free space on the node's disk.",
        "version": "The release of lessor that the node runs.",
        "revision": "The revision of the node's latest event.",
    },
    "Condition": {"name": "The condition's name, such as `quota_reached`.", "cause": "What is wrong."},
    "Nodes": {
        "healthy": "Whether the cluster is healthy, as `lessor status` judges it.",
        "leader": "The leader's ID, or null if there is no leader.",
        "nodes": "The status of each node that this server's endpoints lead to.",
        "others": "The other members of the cluster, which this server does not ask.",
        "conditions": "The problems that currently apply.",
    },
    "Nodes.others": {
        "member": "The member's ID.",
        "endpoint": "The address by which the nodes know it.",
        "heard": "Whether one of `nodes` has heard from it in the last few seconds.",
    },
    "Overview": {
        "marks": "The number of marks.",
        "oldest": "The oldest leases, up to 20.",
        "queues": "The longest queues, up to 20.",
    },
    "Overview.queues": {"longest": "The longest current wait, in seconds."},
    "Event": {
        "revision": "The event's sequence number.",
        "kind": "What happened, such as `granted` or `released`.",
        "time": "When it happened, in ISO 8601 format, if known.",
        "others": "The other paths of the same claim.",
    },
    "History": {
        "events": _PAGE,
        "revision": "On the first page, the revision to pass to `/api/events` as `since` to follow later events.",
        "has_gaps": "Whether some of the searched events are no longer retained.",
    },
    "Reading": {
        "work": "The work, with whatever needs attention first.",
        "complete": "False if some work may be missing.",
        "gaps": "The reasons why it may be.",
        "age": "Seconds since the reading began. All other times are as of the reading.",
    },
    "Work": {
        "kind": "`spread`, `job` or `limit`. Only the field with that name is not null.",
        "state": "The state, such as `ok` or `overdue`.",
        "needs_attention": "Whether the work has stopped, wholly or in part.",
        "details": "The reason for the state, for people to read.",
        "retire": "The command that removes the work from the list, once it has been stopped for good.",
        "job": "The job's record.",
        "spread": "The spread's shards and replicas.",
        "limit": "The rate limit's usage.",
    },
    "Work.job": {
        "overdue_after": "The longest acceptable time between two successes.",
        "overdue_in": "Seconds until the job is overdue. It is negative afterward.",
        "failures": "The number of failures since the last success.",
        "running": "The run in progress.",
        "last_success": "The last run that succeeded.",
        "last_failure": "The last run that failed.",
    },
    "Work.spread": {
        "shards": "The number of shards.",
        "owned": "How many of them a responsive replica holds.",
        "unowned": "The others, each as its path within the spread. One that is being handed over may be missing.",
        "failing": "How many of their handlers keep failing.",
        "cause": "Why shards are unowned: `capacity`, `unresponsive`, `stuck` or `unlisted`.",
        "replicas": "The replicas, and any other holders of shards.",
    },
    "Work.limit": {
        "limit": "The limit's number of units.",
        "used": _USED,
        "longest": "How many seconds the oldest call has waited.",
    },
    "Run": {
        "started_ago": "Seconds since the run began.",
        "took": "Its length in seconds, if it has recorded its end.",
        "error": "Why it failed, such as the class of its exception.",
    },
    "Replica": {
        "state": "Its state, such as `ready` or `unresponsive`.",
        "shards": "How many shards it holds.",
        "capacity": "How many it may hold, if that is limited.",
        "failing": "How many of its handlers keep failing, if it reports that.",
        "example": "One of those handlers.",
        "list_failure": "How its list's function keeps failing. It reports that only while no handler is failing.",
    },
    "Replica.list_failure": {
        "error": "The class of the exception, or `no return` if the function hangs.",
        "failing_for": "Seconds since the first of the failures.",
    },
    "Replica.example": {
        "shard": "The handler's shard.",
        "error": "The class of its exception, `no progress` if it is overdue, or null if it returns early.",
        "failing_for": "Seconds since the first of the failures.",
    },
    "Released": {"released": "False if the lease was no longer held."},
    "Broken": {"broken": "Always true. If the lease is not held, the server returns an error instead."},
    "Ready": {"ready": "Always true. A server that is not ready returns an error instead."},
    "Error": {
        "error": "A message for people to read. It may change between releases.",
        "cause": "If the error concerns a lease that has ended, a code for how it ended, such as `expired`.",
    },
}


def describe_fields(name: str, schema: dict[str, Any]) -> dict[str, Any]:
    """Return a copy of the schema `name` in which each field's description starts with the field's meaning."""
    if "items" in schema:
        return schema | {"items": describe_fields(name, schema["items"])}
    if "anyOf" in schema:
        return schema | {"anyOf": [describe_fields(name, choice) for choice in schema["anyOf"]]}
    if "properties" not in schema:
        return schema
    meanings = _COMMON | _BY_OBJECT.get(name, {})
    fields = {}
    for field, value in schema["properties"].items():
        description = f"{meanings.get(field, '')} {value.get('description', '')}".strip()
        fields[field] = describe_fields(f"{name}.{field}", value) | {"description": description}
    return schema | {"properties": fields}
