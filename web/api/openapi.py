"""The OpenAPI 3.1 specification of the HTTP API. Tests check it against the actual routes and responses."""

from typing import Any, Final

from ...core import limits
from ...core.wire.codec import INT_MAX
from ...core.wire.events import GRANT_END_KINDS, LOSS_KINDS, WAIT_END_KINDS
from ...core.wire.inspection import CLAIM_STATES, SORT_ORDERS
from ..errors import ERROR_KINDS
from .field_descriptions import describe_fields
from .idempotency import KEY_PATTERN
from .inspection import DEFAULT_BUCKETS, DEFAULT_EVENTS, DEFAULT_LANES, DEFAULT_MARKS, DEFAULT_WINDOW_S
from .views import NAMESPACE_SETTINGS

Schema = dict[str, Any]
Parameter = tuple[str, Schema, str]
"""A parameter's name, schema and description."""

STRING: Final[Schema] = {"type": "string"}
INTEGER: Final[Schema] = {"type": "integer", "format": "int64"}
NUMBER: Final[Schema] = {"type": "number", "format": "double"}
BOOLEAN: Final[Schema] = {"type": "boolean"}
FLAG: Final[Schema] = {"type": "string", "description": "True if present, unless it is false, 0, no, n or off."}
PATH: Final[Schema] = {"type": "array", "items": STRING, "maxItems": limits.PATH_SEGMENTS_MAX}


def _duration(minimum_ms: int, maximum_ms: int) -> Schema:
    seconds = NUMBER | {"minimum": minimum_ms / 1000, "maximum": maximum_ms / 1000}
    return {"oneOf": [seconds, STRING], "description": "Seconds, or a string such as `1m30s`."}


def _enum(*values: str) -> Schema:
    return STRING | {"enum": list(values)}


TTL: Final = _duration(limits.TTL_MS_MIN, limits.TTL_MS_MAX)
UNITS: Final[Schema] = INTEGER | {"minimum": 1, "maximum": limits.SEMAPHORE_LIMIT_MAX}


def _name_schema(max_bytes: int, characters: str = "Printable characters only") -> Schema:
    return STRING | {
        "minLength": 1,
        "maxLength": max_bytes,
        "description": f"{characters}, at most {max_bytes} bytes in UTF-8.",
    }


SEGMENT: Final = _name_schema(limits.NAME_BYTES_MAX, "Any text without control characters")
INPUT_PATH: Final[Schema] = PATH | {"items": SEGMENT}
INPUT_NAMESPACE: Final = _name_schema(limits.NAMESPACE_BYTES_MAX)


def _nullable(schema: Schema) -> Schema:
    return {"anyOf": [schema, {"type": "null"}]}


def _object(**properties: Schema) -> Schema:
    return {"type": "object", "properties": properties, "required": list(properties)}


def _array(items: Schema) -> Schema:
    return {"type": "array", "items": items}


def _ref(name: str) -> Schema:
    return {"$ref": f"#/components/schemas/{name}"}


MODE: Final[Schema] = {
    "description": "`write`, the default, is exclusive, and `read` is shared with other readers. An object "
    "requests semaphore units; set `limit` to create the semaphore.",
    "oneOf": [
        _enum("write", "read"),
        {
            "type": "object",
            "properties": {
                "units": UNITS | {"description": "How many units of the semaphore to take."},
                "limit": UNITS | {"description": "The semaphore's total number of units."},
            },
            "additionalProperties": False,
        },
    ],
}

MODE_NAME: Final[Schema] = _enum("write", "read", "count", "observe")
NAME_FIELDS: Final = {"namespace": STRING, "name": STRING, "path": PATH}
TIME_RANGE_FIELDS: Final = dict.fromkeys(
    ("start_ms", "end_ms", "now_ms", "history_start_ms", "notable_start_ms"), INTEGER
)


def _page(key: str, item: str) -> Schema:
    return _object(**{key: _array(_ref(item))}, total=INTEGER, next=_nullable(STRING))


LEASE_FIELDS: Final[dict[str, Schema]] = {
    "token": _nullable(INTEGER),
    "name": STRING,
    "path": PATH,
    "namespace": STRING,
    "holder": STRING,
    "waiting": BOOLEAN,
    "ttl": NUMBER,
    "expires_in": NUMBER,
    "held_for": NUMBER,
    "orphaned": BOOLEAN,
    "unresponsive_for": _nullable(NUMBER),
    "passed_over": BOOLEAN,
    "any_of": _nullable(_object(count=INTEGER, size=INTEGER)),
    "resources": _array(_object(path=PATH, mode=STRING, count=_nullable(INTEGER))),
    "data": _nullable(STRING),
    "data_base64": STRING,
    "claim": INTEGER,
    "session": _nullable(INTEGER),
    "mode": MODE_NAME,
    "units": _nullable(INTEGER),
}

HELD_FIELDS: Final = LEASE_FIELDS | {
    "token": INTEGER,
    "waited": NUMBER
    | {
        "description": "How long the server took to respond. "
        "The lease lasts for `waited` + `expires_in` seconds from when the request was sent."
    },
}

ERROR_CODE: Final = STRING | {  # not an enum, or a generated client would reject the codes of later releases
    "description": "\n".join(f"- `{kind.code}` ({kind.status}): {kind.meaning}." for kind in ERROR_KINDS.values())
}

SCHEMAS: Final[dict[str, Schema]] = {
    "Lease": _object(**LEASE_FIELDS),
    "Grant": _object(**HELD_FIELDS, warnings=_array(STRING)),
    "Renewal": _object(**HELD_FIELDS)
    | {
        "required": ["token", "waited", "expires_in"],
        "description": "Fields other than `token`, `waited` and `expires_in` describe the lease as this instance last "
        "saw it, with `held_for` brought up to date. Under load, they may be missing.",
    },
    "Leases": _page("leases", "Lease"),
    "Mark": _object(
        **NAME_FIELDS, holder=STRING, token=INTEGER, units=_nullable(INTEGER), set_ago=NUMBER, ends_in=NUMBER
    ),
    "Marks": _object(marks=_array(_ref("Mark")), next=_nullable(INTEGER)),
    "Session": _object(
        session=INTEGER,
        namespace=STRING,
        holder=_nullable(STRING),
        host=_nullable(STRING),
        description=STRING,
        timeout=NUMBER,
        expires_in=NUMBER,
        held=INTEGER,
        waiting=INTEGER,
    ),
    "Sessions": _page("sessions", "Session"),
    "Semaphore": _object(
        **NAME_FIELDS,
        limit=INTEGER,
        units=INTEGER,
        waiting=INTEGER,
        created=BOOLEAN,
        data=_nullable(STRING),
        data_base64=STRING,
    ),
    "Semaphores": _page("semaphores", "Semaphore"),
    "Namespace": _object(
        name=STRING,
        created=BOOLEAN,
        claims=INTEGER,
        standbys=INTEGER,
        sessions=INTEGER,
        settings=_object(**dict.fromkeys(NAMESPACE_SETTINGS, _nullable(NUMBER))),
    ),
    "Namespaces": _page("namespaces", "Namespace"),
    "Blocker": _object(
        depth=INTEGER,
        blocks=INTEGER,
        reason=_enum("held", "capacity", "queued", "lock_delay", "hidden", "marked", "rate_limit", "unresponsive"),
        text=STRING,
        namespace=STRING,
        name=_nullable(STRING),
        path=_nullable(PATH),
        lease=_nullable(_ref("Lease")),
        holder=_nullable(STRING),
        host=_nullable(STRING),
        pins=_array(STRING),
        semaphore=_nullable(_object(limit=INTEGER, units=INTEGER)),
        closed_for=_nullable(NUMBER),
    ),
    "Blockers": _object(lease=_ref("Lease"), complete=BOOLEAN, blockers=_array(_ref("Blocker"))),
    "Interval": _object(
        kind=_enum("hold", "wait"),
        claim=INTEGER,
        token=_nullable(INTEGER),
        session=_nullable(INTEGER),
        holder=STRING,
        mode=MODE_NAME,
        units=_nullable(INTEGER),
        start_ms=INTEGER,
        end_ms=_nullable(INTEGER),
        outcome=_nullable(_enum(*GRANT_END_KINDS, "granted", *WAIT_END_KINDS)),
        cause=_nullable(STRING),
        why=STRING,
    ),
    "Lane": _object(
        **NAME_FIELDS, omitted=INTEGER, omitted_until_ms=_nullable(INTEGER), intervals=_array(_ref("Interval"))
    ),
    "Marker": _object(
        kind=_enum(*LOSS_KINDS, "leader_changed"),
        time_ms=INTEGER,
        **{name: _nullable(schema) for name, schema in NAME_FIELDS.items()},
        holder=_nullable(STRING),
        token=_nullable(INTEGER),
        cause=_nullable(STRING),
        why=STRING,
        node=_nullable(INTEGER),
    ),
    "Timeline": _object(
        **TIME_RANGE_FIELDS, more_lanes=BOOLEAN, lanes=_array(_ref("Lane")), markers=_array(_ref("Marker"))
    ),
    "Activity": _object(
        **TIME_RANGE_FIELDS,
        step=NUMBER,
        time_ms=_array(INTEGER),
        **dict.fromkeys(("grants_per_second", "wait_mean", "wait_max", "losses"), _array(_nullable(NUMBER))),
    ),
    "Finding": _object(
        level=_enum("fault", "warning", "good"),
        check=STRING,
        text=STRING,
        remedy=_nullable(STRING),
        node=_nullable(INTEGER),
        endpoint=_nullable(STRING),
        condition=_nullable(STRING),
    ),
    "Run": _object(holder=STRING, started_ago=NUMBER, took=_nullable(NUMBER), error=_nullable(STRING)),
    "Replica": _object(
        holder=STRING,
        state=STRING,
        shards=INTEGER,
        capacity=_nullable(INTEGER),
        failing=_nullable(INTEGER),
        example=_nullable(_object(shard=PATH, error=_nullable(STRING), failing_for=NUMBER)),
        list_failure=_nullable(_object(error=STRING, failing_for=NUMBER)),
    ),
    "Work": _object(
        kind=STRING,
        **NAME_FIELDS,
        state=STRING,
        needs_attention=BOOLEAN,
        details=STRING,
        remedy=_nullable(STRING),
        retire=_nullable(STRING),
        job=_nullable(
            _object(
                overdue_after=NUMBER,
                overdue_in=NUMBER,
                failures=INTEGER,
                **dict.fromkeys(("running", "last_success", "last_failure"), _nullable(_ref("Run"))),
            )
        ),
        spread=_nullable(
            _object(
                shards=INTEGER,
                owned=INTEGER,
                unowned=_array(_array(STRING)),
                failing=INTEGER,
                cause=_nullable(STRING),
                replicas=_array(_ref("Replica")),
            )
        ),
        limit=_nullable(_object(limit=INTEGER, used=INTEGER, waiting=INTEGER, longest=NUMBER)),
    ),
    "Reading": _object(work=_array(_ref("Work")), complete=BOOLEAN, gaps=_array(STRING), age=NUMBER),
    "Diagnosis": _object(healthy=BOOLEAN, faults=INTEGER, warnings=INTEGER, findings=_array(_ref("Finding"))),
    "Name": _object(
        name=STRING,
        path=PATH,
        namespace=STRING,
        leases=_array(_ref("Lease")),
        closed_for=NUMBER,
        lapsed=_nullable(_object(holder=STRING, token=INTEGER, why=STRING, ended_ago=NUMBER, held_for=NUMBER)),
        pins=_array(STRING),
        semaphore=_nullable(_object(limit=INTEGER, units=INTEGER, created=BOOLEAN)),
        register_version=_nullable(INTEGER),
        mark=_nullable(_ref("Mark")),
        rate_limit=_nullable(
            _object(units=INTEGER, waiting=INTEGER, per=_nullable(NUMBER), next_free_in=_nullable(NUMBER))
        ),
        quotas=_array(_object(period=STRING, units=INTEGER, resets_in=NUMBER)),
        held=INTEGER,
        waiting=INTEGER,
        standbys=_array(INTEGER),
        throttled=_array(_ref("Lease")),
        warnings=_array(STRING),
    ),
    "Node": _object(
        endpoint=STRING,
        error=_nullable(STRING),
        key_refused=BOOLEAN,
        node=_nullable(INTEGER),
        member=_nullable(INTEGER),
        leads=BOOLEAN,
        role=_nullable(STRING),
        lag=_nullable(INTEGER),
        uptime=_nullable(NUMBER),
        disk_free_bytes=_nullable(INTEGER),
        version=_nullable(STRING),
        revision=_nullable(INTEGER),
        held=_nullable(INTEGER),
        waiting=_nullable(INTEGER),
        sessions=_nullable(INTEGER),
    ),
    "Condition": _object(name=STRING, level=STRING, node=_nullable(INTEGER), cause=STRING, remedy=STRING),
    "Nodes": _object(
        healthy=BOOLEAN,
        leader=_nullable(INTEGER),
        nodes=_array(_ref("Node")),
        conditions=_array(_ref("Condition")),
        others=_array(_object(member=INTEGER, endpoint=STRING, heard=BOOLEAN)),
    ),
    "Overview": _object(
        held=INTEGER,
        waiting=INTEGER,
        marks=INTEGER,
        oldest=_array(_ref("Lease")),
        queues=_array(_object(**NAME_FIELDS, waiting=INTEGER, longest=NUMBER)),
    ),
    "Event": _object(
        revision=INTEGER,
        kind=STRING,
        time=_nullable(STRING),
        namespace=STRING,
        name=STRING,
        path=PATH,
        others=_array(PATH),
        holder=STRING,
        token=_nullable(INTEGER),
        session=_nullable(INTEGER),
        why=STRING,
        cause=_nullable(STRING),
    ),
    "History": _object(events=_array(_ref("Event")), revision=INTEGER, next=_nullable(INTEGER), has_gaps=BOOLEAN),
    "Released": _object(released=BOOLEAN),
    "Broken": _object(broken=BOOLEAN),
    "Ready": _object(ready=BOOLEAN),
    "Error": _object(
        error=STRING,
        code=ERROR_CODE,
        indefinite=BOOLEAN | {"description": "Whether the request may have taken effect, or still may."},
        cause=_nullable(STRING),
        why=_nullable(STRING),
    )
    | {"required": ["error", "code", "indefinite"]},
}

ACQUIRE_BODY: Final[Schema] = {
    "type": "object",
    "description": "Specify exactly one of `name`, `path` or `resources`. Each resource has its own `mode`.",
    "required": ["ttl"],
    "additionalProperties": False,
    "properties": {
        "name": SEGMENT,
        "path": INPUT_PATH,
        "mode": MODE,
        "resources": {
            "type": "array",
            "minItems": 1,
            "maxItems": limits.RESOURCES_PER_CLAIM_MAX,
            "items": {
                "type": "object",
                "properties": {"path": INPUT_PATH, "mode": MODE},
                "required": ["path"],
                "additionalProperties": False,
            },
        },
        "namespace": INPUT_NAMESPACE
        | {"description": "Defaults to the one in the server's URL, or else to `default`."},
        "ttl": TTL,
        "timeout": _duration(0, limits.WEB_WAIT_MS_MAX),
        "holder": _name_schema(limits.HOLDER_BYTES_MAX)
        | {
            "description": f"Printable characters only, at most {limits.HOLDER_BYTES_MAX} bytes in UTF-8. Defaults to "
            "`HTTP client ADDRESS`. For callers behind a proxy, see docs/reference/web.md#showing-the-callers-address."
        },
        "data": STRING,
    },
}

NAMESPACE_PARAM: Final = (
    "namespace",
    INPUT_NAMESPACE,
    "The namespace to look up names in. Listings cover all namespaces by default.",
)
TARGET_PARAMS: Final = (
    NAMESPACE_PARAM,
    ("name", SEGMENT, "A single-segment name."),
    ("path", INPUT_PATH, "An alternative to `name`, repeated for each segment: `?path=users&path=42`."),
)
REVISION: Final[Schema] = INTEGER | {"minimum": 0, "maximum": 10**18 - 1}
IDEMPOTENCY_KEY_PARAM: Final = (
    "Idempotency-Key",
    STRING | {"pattern": f'^({KEY_PATTERN}|"{KEY_PATTERN}")$'},
    (
        "A unique key of up to 255 ASCII characters, which makes it safe to retry an acquire on any instance.\n\n"
        "The response to a retry with the same `Idempotency-Key` depends on what became of the earlier request:\n\n"
        "- If its lease is still held, the retry renews that lease. The response has status 201, the same token, and "
        "the header `Idempotent-Replayed: true`.\n"
        "- If its lease has ended, the retry gets status 410.\n"
        "- If it was granted or is in progress, and the retry changes any field but `timeout`, the retry gets 422.\n"
        f"- If it is still waiting, or stopped waiting up to {limits.IDEMPOTENCY_GRACE_MS / 1000:g} seconds ago, the "
        "retry continues at the same place in the queue, even if its instance has died. While that place is kept, the "
        "lock may still be granted, so the error `busy` has `indefinite` set. If no retry arrives in time, the nodes "
        "withdraw or release the claim.\n"
        "- If it was denied, or its place is no longer kept, the retry is a new attempt. So is one that changes a "
        "field after the wait has stopped.\n\n"
        "An idempotency key is kept for an hour from the grant, or while its lease is held if that is longer. With "
        f"more than {limits.IDEMPOTENCY_KEYS_MAX:,} keys, the oldest keys of ended leases are forgotten early. A retry "
        "with a forgotten key is a new request. Until all nodes run 0.16.0 or later, a request with a key gets "
        "`cluster_too_old`. For special cases, see docs/internals/mechanisms.md#idempotency-keys."
    ),
)


def _count(maximum: int, default: int) -> Schema:
    return INTEGER | {"minimum": 1, "maximum": maximum, "default": default}


NAME_LIMIT_PARAM: Final = (
    "limit",
    INTEGER | {"minimum": 1, "maximum": limits.LIST_PAGE_MAX},
    "List only this many holders, and as many waiters besides the `standbys`. By default, all are listed.",
)

SCOPE_PARAMS: Final = (
    *TARGET_PARAMS,
    ("window", INTEGER | {"minimum": 1, "default": DEFAULT_WINDOW_S}, "The number of seconds to cover, ending now."),
    ("start_ms", REVISION, "With `end_ms`, an alternative to `window`. In milliseconds since the Unix epoch."),
    ("end_ms", REVISION, "See `start_ms`."),
)


def _listing_params(kind: str, searched: str) -> tuple[Parameter, ...]:
    orders = [prefix + order for order in SORT_ORDERS[kind] for prefix in ("", "-")]
    return (
        NAMESPACE_PARAM,
        ("search", STRING, f"Return only results whose {searched} contains this text, ignoring case."),
        ("sort", _enum("", *orders) | {"default": orders[0]}, "The sort order. A leading `-` reverses it."),
        ("limit", _count(limits.WEB_LEASES_MAX, limits.WEB_LEASES_MAX), "The maximum number of results."),
        ("cursor", STRING, "The `next` value of the previous page."),
    )


def _path_param(name: str, description: str) -> Schema:
    schema = INTEGER | {"minimum": 0, "maximum": INT_MAX}
    return {"name": name, "in": "path", "required": True, "schema": schema, "description": description}


DESCRIPTIONS: Final = {
    "listLeases": (
        "Like all listings, this is not an atomic snapshot. With `Cache-Control: max-stale`, the response may be "
        "cached, and can be 16 seconds old with 100,000 leases. Listings, counts and timelines omit lessor's own "
        "locks, such as `.ready` and `lessor-adopt/ID`, unless "
        "`name`, `path` or `search` names them. They also omit the replicas of a spread that queue for its "
        "planner's lock `NAME/plan`, unless `path` or `search` spells out that lock."
    ),
    "describeName": (
        "With more than 500 holders and waiters, this is not an atomic snapshot. With `limit` and "
        "`Cache-Control: max-stale`, the response for such a name may be cached, and can be 10 seconds old with "
        "100,000 leases."
    ),
    "listWork": (
        "The list comes from the server's latest reading. A single name is read anew, unless the request has "
        "`Cache-Control: max-stale`."
    ),
    "releaseLease": (
        "An unknown token also gets status 200. Under load, the server handles releases before other requests, and "
        "lets them exceed its key's quota."
    ),
    "renewLease": (
        "A renewal never shortens the lease. Under load, the server handles renewals before other requests, and lets "
        "them exceed its key's quota."
    ),
    "checkReady": ("Returns 200, or else the error that an acquire would get."),
    "getOverview": (
        "Calls that wait for a rate limit count as waiting. Observers do not, nor do the replicas of a spread that "
        "queue for its planner's lock."
    ),
    "getTimeline": (
        "Times are on the leader's clock. If there are more names than lanes, names with losses come first, then "
        "names with waits, then a sample of the rest. A response has at most 2,000 intervals. An interval shows its "
        "lease's final mode."
    ),
    "getActivity": "Times are on the leader's clock.",
    "getHistory": (
        "Renewals are left out. Each request searches a limited part of the history, so a page may be short or empty "
        "although it has a `next`."
    ),
    "diagnose": ("The findings are cached for 10 seconds."),
    "streamEvents": (
        "Each event has one of these types:\n\n"
        "- `event` reports a change.\n"
        "- `checkpoint` comes first and after every 15 idle seconds, with the `revision` that the stream is at.\n"
        "- `missed` reports events that are no longer retained. Older renewals are left out without it.\n"
        "- `reset` announces that the cluster has been restored or replaced. The stream starts over with the new "
        "cluster's events, after this event's `id`.\n"
        "- `error` ends the stream if the key is rejected or lacks the right, or the cluster is lost. Its data also "
        "has the keys of an Error. Reporting a lost cluster can take about 25 seconds.\n\n"
        "Each `id` is a revision. The data of every event has all the keys of an Event. Unless it reports a change, "
        "its `kind` repeats its type, its `name` is empty, and its `time` is when it was sent.\n\n"
        "If `name` has a slash, the stream has a `: warning:` comment. "
        "Events of lessor's own locks are sent only if they are named, or if the stream covers all namespaces."
    ),
}
"""The details that do not fit in an operation's summary, by its ID."""


def build_spec() -> Schema:
    token = _path_param("token", "The lease's fencing token.")
    return {
        "openapi": "3.1.0",
        "info": {"title": "lessor", "version": "1", "description": "Leases over HTTP. Durations are in seconds."},
        "servers": [{"url": ".."}],  # relative to this document, so that it works behind any proxy
        "paths": {
            "/api/leases": {
                "get": _operation(
                    "listLeases",
                    "List held leases and waiting claims, by default oldest first.",
                    "Leases",
                    query=(
                        *_listing_params("claims", "name or holder"),
                        ("holder", STRING, "Return only the leases of this holder."),
                        (
                            "mode",
                            _enum("", *MODE_NAME["enum"]),
                            "Return only leases whose first resource has this mode.",
                        ),
                        ("state", _enum("", *CLAIM_STATES), "Return only held leases, or only waiting claims."),
                        ("session", INTEGER | {"minimum": 1}, "Return only the leases of this session."),
                    ),
                ),
                "post": _operation(
                    "acquireLease",
                    "Acquire a lease. Returns 409 if it is not granted within the timeout.",
                    "Grant",
                    headers=(IDEMPOTENCY_KEY_PARAM,),
                    body=describe_fields("Acquire", ACQUIRE_BODY),
                    status=201,
                ),
            },
            "/api/leases/{token}": {
                "parameters": [token],
                "get": _operation("getLease", "Get a held lease.", "Lease"),
                "delete": _operation("releaseLease", "Release a lease.", "Released"),
            },
            "/api/leases/{token}/renew": {
                "parameters": [token],
                "post": _operation(
                    "renewLease",
                    "Renew a lease. A `ttl` applies only to this renewal. Any maximum hold time caps `expires_in`.",
                    "Renewal",
                    body={"type": "object", "properties": {"ttl": TTL}, "additionalProperties": False},
                ),
            },
            "/api/leases/{token}/break": {
                "parameters": [token],
                "post": _operation(
                    "breakLease",
                    "Revoke a lease and send the reason to its holder.",
                    "Broken",
                    body=_object(reason=STRING | {"minLength": 1, "description": "The text to send to the holder."})
                    | {"additionalProperties": False},
                ),
            },
            "/api/name": _get_only(
                "describeName",
                "Get a name's holders, its waiters, and anything else that blocks it.",
                "Name",
                query=(*TARGET_PARAMS, NAME_LIMIT_PARAM),
            ),
            "/api/ready": _get_only(
                "checkReady",
                "Check that this server can take a lock: a brief read lock on `.ready`, or on the given name.",
                "Ready",
                query=TARGET_PARAMS,
            ),
            "/api/nodes": _get_only("listNodes", "Get the status of each node.", "Nodes"),
            "/api/overview": _get_only(
                "getOverview",
                "Get lease counts, the oldest leases and the longest queues.",
                "Overview",
                query=(("namespace", STRING, "Only this namespace. By default, all namespaces."),),
            ),
            "/api/timeline": _get_only(
                "getTimeline",
                "Get the holds and waits in a time range, with one lane per name.",
                "Timeline",
                query=(
                    *SCOPE_PARAMS,
                    ("lanes", _count(limits.TIMELINE_LANES_MAX, DEFAULT_LANES), "The maximum number of lanes."),
                ),
            ),
            "/api/activity": _get_only(
                "getActivity",
                "Get the grant rate, wait times and losses in a time range.",
                "Activity",
                query=(
                    *SCOPE_PARAMS,
                    ("buckets", _count(limits.ACTIVITY_BUCKETS_MAX, DEFAULT_BUCKETS), "The length of each series."),
                ),
            ),
            "/api/marks": _get_only(
                "listMarks",
                "List the marks on and below a name, or else in one or all namespaces, oldest first.",
                "Marks",
                query=(
                    *TARGET_PARAMS,
                    ("limit", _count(limits.WEB_LEASES_MAX, DEFAULT_MARKS), "The maximum number of marks."),
                    ("cursor", REVISION, "The `next` value of the previous page."),
                ),
            ),
            "/api/history": _get_only(
                "getHistory",
                "List the latest events of a name, or else of one namespace, newest first.",
                "History",
                query=(
                    *TARGET_PARAMS,
                    ("below", FLAG, "Include events for names under this path."),
                    ("limit", _count(limits.EVENT_PAGE_MAX, DEFAULT_EVENTS), "The maximum number of events."),
                    ("cursor", REVISION, "The `next` value of the previous page."),
                ),
            ),
            "/api/claims/{claim}/blockers": {
                "parameters": [_path_param("claim", "The `claim` number of a waiting lease.")],
                "get": _operation(
                    "getBlockers",
                    "Get what keeps a claim waiting, depth first.",
                    "Blockers",
                ),
            },
            "/api/sessions": _get_only(
                "listSessions",
                "List sessions.",
                "Sessions",
                query=_listing_params("sessions", "holder, host or description"),
            ),
            "/api/sessions/{session}": {
                "parameters": [_path_param("session", "The session's number.")],
                "get": _operation("getSession", "Get a session.", "Session"),
            },
            "/api/semaphores": _get_only(
                "listSemaphores", "List semaphores.", "Semaphores", query=_listing_params("semaphores", "name")
            ),
            "/api/namespaces": _get_only(
                "listNamespaces", "List namespaces.", "Namespaces", query=_listing_params("namespaces", "name")
            ),
            "/api/work": _get_only(
                "listWork",
                "List the spreads, jobs and throttling rate limits, like `lessor ls --work --all`.",
                "Reading",
                query=TARGET_PARAMS,
            ),
            "/api/doctor": _get_only("diagnose", "Diagnose the cluster, like `lessor doctor`.", "Diagnosis"),
            "/api/events": _get_only(
                "streamEvents",
                "Stream server-sent events.",
                "Event",
                query=(
                    *TARGET_PARAMS,
                    ("below", FLAG, "Include events for names under this path."),
                    ("since", REVISION, "Start after this revision."),
                ),
                headers=(
                    ("Last-Event-ID", REVISION, "The last `id` received, to resume a stream. Overrides `since`."),
                ),
                media_type="text/event-stream",
            ),
            "/api/openapi.json": _get_only("getSpecification", "Get this specification.", ""),
        },
        "components": {
            "schemas": {name: describe_fields(name, schema) for name, schema in SCHEMAS.items()},
            "securitySchemes": {"access": {"type": "http", "scheme": "bearer"}},
        },
        "security": [{}, {"access": []}],  # required only if an access token is configured
    }


def _get_only(operation_id: str, summary: str, schema_name: str, **details: Any) -> Schema:
    return {"get": _operation(operation_id, summary, schema_name, **details)}


def _operation(
    operation_id: str,
    summary: str,
    schema_name: str,
    *,
    query: tuple[Parameter, ...] = (),
    headers: tuple[Parameter, ...] = (),
    body: Schema | None = None,
    status: int = 200,
    media_type: str = "application/json",
) -> Schema:
    operation: Schema = {
        "operationId": operation_id,
        "summary": summary,
        "parameters": [
            {"name": name, "in": location, "schema": schema, "description": description}
            for location, parameters in (("query", query), ("header", headers))
            for name, schema, description in parameters
        ],
        "responses": {
            str(status): {
                "description": "Success.",
                "content": {media_type: {"schema": _ref(schema_name) if schema_name else {}}},
            },
            "default": {"description": "An error.", "content": {"application/json": {"schema": _ref("Error")}}},
        },
    }
    if operation_id in DESCRIPTIONS:
        operation["description"] = DESCRIPTIONS[operation_id]
    if body:
        operation["requestBody"] = {"required": "required" in body, "content": {"application/json": {"schema": body}}}
    return operation
