"""The description of the API for programs, in OpenAPI 3.1. A test holds it against the routes and their answers."""

from typing import Any, Final

from ...core import limits
from ...core.wire.codec import INT_MAX
from .idempotency import KEY_PATTERN

Schema = dict[str, Any]

TEXT: Final[Schema] = {"type": "string"}
WHOLE: Final[Schema] = {"type": "integer"}
NUMBER: Final[Schema] = {"type": "number"}
YES: Final[Schema] = {"type": "boolean"}
PATH: Final[Schema] = {"type": "array", "items": TEXT, "maxItems": limits.PATH_SEGMENTS_MAX}
TTL: Final[Schema] = NUMBER | {"minimum": limits.TTL_MS_MIN / 1000, "maximum": limits.TTL_MS_MAX / 1000}
UNITS: Final[Schema] = WHOLE | {"minimum": 1, "maximum": limits.SEMAPHORE_LIMIT_MAX}


def _name(bytes_max: int) -> Schema:
    return TEXT | {
        "minLength": 1,
        "maxLength": bytes_max,
        "description": f"Printable; at most {bytes_max} bytes of UTF-8.",
    }


SEGMENT: Final = _name(limits.NAME_BYTES_MAX)
GIVEN_PATH: Final[Schema] = PATH | {"items": SEGMENT}
GIVEN_NAMESPACE: Final = _name(limits.NAMESPACE_BYTES_MAX)


def _or_null(schema: Schema) -> Schema:
    return {"anyOf": [schema, {"type": "null"}]}


def _object(**properties: Schema) -> Schema:
    return {"type": "object", "properties": properties, "required": list(properties)}


def _array(items: Schema) -> Schema:
    return {"type": "array", "items": items}


def _named(name: str) -> Schema:
    return {"$ref": f"#/components/schemas/{name}"}


MODE: Final[Schema] = {
    "description": "`write`: alone. `read`: with other readers. Or units of a semaphore; `limit` creates it.",
    "oneOf": [
        {"enum": ["write", "read"]},
        {"type": "object", "properties": {"units": UNITS, "limit": UNITS}, "additionalProperties": False},
    ],
    "default": "write",
}

SCHEMAS: Final[dict[str, Schema]] = {
    "Lease": _object(
        token=_or_null(WHOLE),
        name=TEXT,
        path=PATH,
        namespace=TEXT,
        holder=TEXT,
        waiting=YES,
        ttl=NUMBER,
        expires_in=NUMBER,
        held_for=NUMBER,
        resources=_array(_object(path=PATH, mode=TEXT, count=_or_null(WHOLE))),
        data=_or_null(TEXT),
        data_base64=TEXT,
    ),
    "Leases": _object(leases=_array(_named("Lease")), total=WHOLE),
    "Name": _object(
        name=TEXT,
        path=PATH,
        namespace=TEXT,
        leases=_array(_named("Lease")),
        closed_for=NUMBER,
        lapsed=_or_null(_object(holder=TEXT, token=WHOLE, why=TEXT, ended_ago=NUMBER, held_for=NUMBER)),
        pins=_array(TEXT),
        semaphore=_or_null(_object(limit=WHOLE, units=WHOLE, created=YES)),
        register_version=_or_null(WHOLE),
    ),
    "Node": _object(
        endpoint=TEXT,
        error=_or_null(TEXT),
        node=_or_null(WHOLE),
        leads=YES,
        version=_or_null(TEXT),
        revision=_or_null(WHOLE),
        held=_or_null(WHOLE),
        waiting=_or_null(WHOLE),
        sessions=_or_null(WHOLE),
    ),
    "Condition": _object(name=TEXT, level=TEXT, node=_or_null(WHOLE), cause=TEXT, remedy=TEXT),
    "Nodes": _object(
        healthy=YES, leader=_or_null(WHOLE), nodes=_array(_named("Node")), conditions=_array(_named("Condition"))
    ),
    "Overview": _object(
        held=WHOLE,
        waiting=WHOLE,
        oldest=_array(_named("Lease")),
        queues=_array(_object(namespace=TEXT, name=TEXT, path=PATH, waiting=WHOLE, longest=NUMBER)),
    ),
    "Event": _object(
        revision=WHOLE,
        kind=TEXT,
        time=_or_null(TEXT),
        namespace=TEXT,
        name=TEXT,
        path=PATH,
        others=_array(PATH),
        holder=TEXT,
        token=_or_null(WHOLE),
        session=_or_null(WHOLE),
        why=TEXT,
    ),
    "Released": _object(released=YES),
    "Broken": _object(broken=YES),
    "Error": _object(error=TEXT, indefinite=YES),
}

ACQUIRE: Final[Schema] = {
    "type": "object",
    "description": "What to hold is said by one of `name`, `path` and `resources`. Each of `resources` has its own "
    "`mode`.",
    "oneOf": [{"required": [name]} for name in ("name", "path", "resources")],
    "required": ["ttl"],
    "additionalProperties": False,
    "properties": {
        "name": SEGMENT,
        "path": GIVEN_PATH,
        "mode": MODE,
        "resources": {
            "type": "array",
            "minItems": 1,
            "maxItems": limits.RESOURCES_PER_CLAIM_MAX,
            "items": {
                "type": "object",
                "properties": {"path": GIVEN_PATH, "mode": MODE},
                "required": ["path"],
                "additionalProperties": False,
            },
        },
        "namespace": GIVEN_NAMESPACE | {"default": "default"},
        "ttl": TTL,
        "timeout": NUMBER | {"minimum": 0, "maximum": limits.WEB_WAIT_MS_MAX / 1000, "default": 0},
        "holder": _name(limits.HOLDER_BYTES_MAX),
        "data": TEXT,
    },
}

NAMESPACE: Final = (
    "namespace",
    GIVEN_NAMESPACE,
    "where names are looked up; where all are listed, the default is all of them",
)
NAME: Final = ("name", SEGMENT, "a name of one segment")
SEGMENTS: Final = ("path", GIVEN_PATH, "instead of `name`: once for each segment, `?path=users&path=42`")
REVISION: Final[Schema] = WHOLE | {"minimum": 0, "maximum": 10**18 - 1}
KEY: Final = (
    "Idempotency-Key",
    TEXT | {"pattern": f'^({KEY_PATTERN}|"{KEY_PATTERN}")$'},
    "a repeated request with this key returns the original grant. 410: it has ended. 422: the request differs",
)


def description() -> Schema:
    """Return the description of the API."""
    token = {
        "name": "token",
        "in": "path",
        "required": True,
        "schema": WHOLE | {"minimum": 0, "maximum": INT_MAX},
        "description": "the fencing token",
    }
    about = "/api/leases/{token}"
    return {
        "openapi": "3.1.0",
        "info": {"title": "lessor", "version": "1", "description": "Leases over HTTP. Times are in seconds."},
        "servers": [{"url": ".."}],  # relative to this document, so that it is right behind any proxy
        "paths": {
            "/api/leases": {
                "get": _call(
                    "List what is held and waited for, the oldest first.",
                    "Leases",
                    query=(
                        NAMESPACE,
                        ("search", TEXT, "only those with this text in a name or holder"),
                        ("limit", WHOLE | {"minimum": 1, "maximum": limits.WEB_LEASES_MAX}, "how many are told"),
                    ),
                ),
                "post": _call(
                    "Acquire a lease. 409: it was not granted in time.",
                    "Lease",
                    headers=(KEY,),
                    body=ACQUIRE,
                    status=201,
                ),
            },
            about: {
                "parameters": [token],
                "get": _call("Describe a lease that is held.", "Lease"),
                "delete": _call("Release a lease; false if it was not held any more.", "Released"),
            },
            f"{about}/renew": {
                "parameters": [token],
                "post": _call(
                    "Extend a lease to its ttl, or to another one, from now on.",
                    "Lease",
                    body={"type": "object", "properties": {"ttl": TTL}, "additionalProperties": False},
                ),
            },
            f"{about}/break": {
                "parameters": [token],
                "post": _call(
                    "End somebody's lease, and tell its holder why.",
                    "Broken",
                    body=_object(reason=TEXT | {"minLength": 1}) | {"additionalProperties": False},
                ),
            },
            "/api/name": {
                "get": _call("Describe a name, and why it is not free.", "Name", query=(NAMESPACE, NAME, SEGMENTS))
            },
            "/api/nodes": {"get": _call("Tell how each node is.", "Nodes")},
            "/api/overview": {
                "get": _call("Tell how much is held, by whom for the longest, and the longest queues.", "Overview")
            },
            "/api/events": {
                "get": _call(
                    "Server-sent events: `event` for what happens, `missed` for what is not kept any more. The `id` is "
                    "the revision; `Last-Event-ID` goes on after it.",
                    "Event",
                    query=(
                        NAMESPACE,
                        NAME,
                        SEGMENTS,
                        ("below", TEXT, "if it is there: also what happens to the names under it"),
                        ("since", REVISION, "begin after this revision"),
                    ),
                    headers=(("Last-Event-ID", REVISION, "instead of `since`"),),
                    media="text/event-stream",
                )
            },
            "/api/openapi.json": {"get": _call("This description.", "")},
        },
        "components": {"schemas": SCHEMAS, "securitySchemes": {"access": {"type": "http", "scheme": "bearer"}}},
        "security": [{}, {"access": []}],  # if this `lessor web` has an access token
    }


def _call(
    summary: str,
    answer: str,
    *,
    query: tuple[tuple[str, Schema, str], ...] = (),
    headers: tuple[tuple[str, Schema, str], ...] = (),
    body: Schema | None = None,
    status: int = 200,
    media: str = "application/json",
) -> Schema:
    found: Schema = {
        "summary": summary,
        "parameters": [
            {"name": name, "in": location, "schema": schema, "description": text}
            for location, parameters in (("query", query), ("header", headers))
            for name, schema, text in parameters
        ],
        "responses": {
            str(status): {"description": "done", "content": {media: {"schema": _named(answer) if answer else {}}}},
            "default": {"description": "an error", "content": {"application/json": {"schema": _named("Error")}}},
        },
    }
    if body:
        found["requestBody"] = {"required": "required" in body, "content": {"application/json": {"schema": body}}}
    return found
