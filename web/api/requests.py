"""Reads what the API is asked: query parameters and JSON bodies, with errors that name the field."""

import json
from dataclasses import dataclass
from typing import Any

from starlette.requests import Request

from ...client.aio.client import Client, Lease
from ...client.resources import read, units, write
from ...core import limits
from ...core.errors import BadRequest
from ...core.wire.commands import DEFAULT_NAMESPACE
from ...core.wire.resources import Resource


class TooLarge(BadRequest):
    """The body has more bytes than are read."""


@dataclass(frozen=True, slots=True)
class Acquire:
    """What somebody wants to hold, and how."""

    namespace: str
    resources: list[Resource]
    ttl: float
    timeout: float
    holder: str | None
    data: bytes

    async def send(self, client: Client) -> Lease:
        """Acquire it as a lease that is renewed and released by its token, by whoever knows that."""
        return await client.acquire(
            self.resources,
            self.ttl,
            timeout=self.timeout,
            data=self.data,
            holder=self.holder,
            detached=True,
            auto_renew=False,
        )


async def body_of(request: Request, *allowed: str) -> dict[str, Any]:
    """Return the object in a body, which may have these fields.

    Raises:
        BadRequest: it is none, or has others.
    """
    for name in allowed:
        if name in request.query_params:
            raise BadRequest(f"{name!r} belongs in the JSON body, not in the query")
    body = b""
    async for part in request.stream():
        body += part
        if len(body) > limits.WEB_MESSAGE_BYTES_MAX:
            raise TooLarge(f"a body has at most {limits.WEB_MESSAGE_BYTES_MAX} bytes")
    try:
        said = json.loads(body or b"{}", object_pairs_hook=_without_duplicates)
    except BadRequest:
        raise
    except (ValueError, RecursionError) as error:
        raise BadRequest(f"the body is no JSON: {error}") from None
    if not isinstance(said, dict):
        raise BadRequest("the body must be an object")
    _check_fields(said, *allowed)
    return said


async def acquire_of(request: Request) -> Acquire:
    """Return what is to be acquired.

    Raises:
        BadRequest: a field is missing or wrong.
    """
    said = await body_of(request, "name", "path", "resources", "mode", "namespace", "ttl", "timeout", "holder", "data")
    given = [name for name in ("name", "path", "resources") if name in said]
    if len(given) != 1:
        raise BadRequest('say what to hold by one of: "name", a text; "path", a list of texts; "resources", a list')
    if given == ["resources"]:
        listed = said["resources"]
        if not isinstance(listed, list) or not all(isinstance(each, dict) for each in listed):
            raise BadRequest('"resources" is a list of objects such as {"path": ["a", "b"], "mode": "read"}')
        resources = [_listed_resource(each, said) for each in listed]
    else:
        path = [text_of(said, "name")] if given == ["name"] else said["path"]
        resources = [_resource(path, said)]
    timeout = number_of(said, "timeout", 0)
    if not 0 <= timeout <= limits.WEB_WAIT_MS_MAX / 1000:
        raise BadRequest(f"timeout must be between 0 and {limits.WEB_WAIT_MS_MAX / 1000:g} seconds, got {timeout!r}")
    return Acquire(
        namespace=text_of(said, "namespace", DEFAULT_NAMESPACE),
        resources=resources,
        ttl=number_of(said, "ttl"),
        timeout=timeout,
        holder=text_of(said, "holder") if "holder" in said else None,
        data=text_of(said, "data", "").encode(errors="surrogatepass"),
    )


def place_of(request: Request) -> tuple[str, tuple[str, ...] | None]:
    """Return the namespace and the path in the query, None if none is named: `?name=x`, or `?path=users&path=42`.

    Raises:
        BadRequest: both are there.
    """
    query = request.query_params
    names, path = query.getlist("name"), query.getlist("path")
    if len(names) > 1 or (names and path):
        raise BadRequest("a name is ?name=x, and a path is ?path=users&path=42")
    return parameter_of(request, "namespace", DEFAULT_NAMESPACE), tuple(names or path) or None


def parameter_of(request: Request, name: str, default: str) -> str:
    """Return a query parameter that takes one value.

    Raises:
        BadRequest: it has several.
    """
    values = request.query_params.getlist(name) or [default]
    if len(set(values)) > 1:
        raise BadRequest(f"{name!r} has different values in the query; give it once")
    return values[0]


def token_of(request: Request) -> int:
    """Return the token in the path of the address."""
    token = request.path_params["token"]
    assert isinstance(token, int), "the route says so"
    return token


def text_of(said: dict[str, Any], name: str, default: str | None = None) -> str:
    """Return a field that is text.

    Raises:
        BadRequest: it is not.
    """
    value = said.get(name, default)
    if not isinstance(value, str):
        raise BadRequest(f"{name!r} must be a text, got {value!r:.80}")
    return value


def number_of(said: dict[str, Any], name: str, default: float | None = None) -> float:
    """Return a field that is a number.

    Raises:
        BadRequest: it is not.
    """
    value = said.get(name, default)
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise BadRequest(f"{name!r} must be a number of seconds, got {value!r:.80}")
    return value


def whole_of(text: str, name: str) -> int:
    """Return a whole number from a query or header.

    Raises:
        BadRequest: it is none.
    """
    if not text.isascii() or not text.isdigit() or len(text) > 18:
        raise BadRequest(f"{name} must be a whole number, got {text!r:.80}")
    return int(text)


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    for name, value in pairs:
        if name in fields and fields[name] != value:
            raise BadRequest(f"the field {name!r:.80} has different values; give it once")
        fields[name] = value
    return fields


def _check_fields(fields: dict[str, Any], *allowed: str) -> None:
    for name in fields:
        if name not in allowed:
            raise BadRequest(f"unknown field {name!r:.80}; there are {', '.join(allowed)}")


def _listed_resource(fields: dict[str, Any], body: dict[str, Any]) -> Resource:
    """Return one of the `resources` of a body."""
    _check_fields(fields, "path", "mode")
    if "mode" in body and body["mode"] != fields.get("mode", "write"):
        raise BadRequest('"mode" contradicts "resources"; give each resource its own "mode" instead')
    return _resource(fields.get("path"), fields)


def _resource(path: Any, said: dict[str, Any]) -> Resource:
    if not isinstance(path, list) or not all(isinstance(part, str) for part in path):
        raise BadRequest(f"a path is a list of texts, not {path!r:.80}")
    mode = said.get("mode", "write")
    if mode == "read":
        return read(*path)
    if mode == "write":
        return write(*path)
    if isinstance(mode, dict) and set(mode) <= {"units", "limit"} and all(type(each) is int for each in mode.values()):
        return units(path, mode.get("units", 1), mode.get("limit"))
    raise BadRequest(f'a mode is "write", "read" or {{"units": 1, "limit": 4}}, not {mode!r:.80}')
