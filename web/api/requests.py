"""Parses and validates query parameters and JSON bodies. Invalid input raises a BadRequest that names the field."""

import json
from dataclasses import dataclass
from typing import Any, Final

from starlette.convertors import StringConvertor, register_url_convertor
from starlette.requests import Request

from ...client.aio.client import Client, Lease
from ...client.resources import read, units, write
from ...client.shared.acquire_options import AcquireOptions, parse_acquire_options
from ...client.shared.waiting import Wait
from ...core import limits
from ...core.durations import parse_seconds
from ...core.errors import BadRequest
from ...core.wire.codec import INT_MAX
from ...core.wire.resources import Resource
from ..callers import format_http_holder, get_caller_host
from ..errors import BodyTooLarge

FALSE_WORDS: Final = ("false", "0", "no", "n", "off")

DIGITS_MAX: Final = len(str(INT_MAX))


class _Digits(StringConvertor):
    """Starlette's `int` would fail on thousands of digits before any handler could refuse them."""

    regex = "[0-9]+"


register_url_convertor("digits", _Digits())


@dataclass(frozen=True, slots=True)
class AcquireParams:
    """The parsed body of `POST /api/leases`."""

    namespace: str
    resources: list[Resource]
    ttl: float
    timeout: float
    holder: str | None
    data: bytes
    warnings: list[str]
    address: str = ""
    """The caller's. It is not part of `holder`, which must be the same for a retry from another address."""

    def to_options(self) -> AcquireOptions[Lease]:
        """Ask for a detached lease, which anyone who knows its token can renew or release."""
        return parse_acquire_options(
            self.resources,
            self.ttl,
            self.timeout,
            data=self.data,
            holder=format_http_holder(self.address) if self.holder is None else self.holder,
            detached=True,
            auto_renew=False,
            allow_async=True,
        )

    async def acquire(self, client: Client) -> Lease:
        lease = await client._claim(self.to_options(), on_acquired=None, wait=Wait(), required=True)  # noqa: SLF001
        assert lease is not None, "a denial raises"
        return lease


async def read_json_body(request: Request, *allowed_fields: str) -> dict[str, Any]:
    """Read the request body as a JSON object that contains only `allowed_fields`."""
    for name in allowed_fields:
        if name in request.query_params:
            raise BadRequest(f"{name!r} belongs in the JSON body, not in the query string")
    content = b""
    async for chunk in request.stream():
        content += chunk
        if len(content) > limits.WEB_BODY_BYTES_MAX:
            raise BodyTooLarge(f"the body must be at most {limits.WEB_BODY_BYTES_MAX} bytes")
    try:
        body = json.loads(content or b"{}", object_pairs_hook=_reject_conflicting_keys)
    except BadRequest:
        raise
    except (ValueError, RecursionError) as error:
        raise BadRequest(f"the body is not valid JSON: {error}") from None
    if body is None:  # how generated clients omit an optional body
        return {}
    if not isinstance(body, dict):
        raise BadRequest("the body must be a JSON object")
    return _select_fields(body, *allowed_fields)


async def parse_acquire_params(request: Request, default_namespace: str) -> AcquireParams:
    body = await read_json_body(
        request, "name", "path", "resources", "mode", "namespace", "ttl", "timeout", "holder", "data"
    )
    resources = _parse_resources(body)
    timeout = get_seconds(body, "timeout", 0)
    if not 0 <= timeout <= limits.WEB_WAIT_MS_MAX / 1000:
        raise BadRequest(f"timeout must be between 0 and {limits.WEB_WAIT_MS_MAX / 1000:g} seconds, got {timeout!r}")
    return AcquireParams(
        namespace=get_string(body, "namespace", default_namespace),
        resources=resources,
        ttl=get_seconds(body, "ttl"),
        timeout=timeout,
        holder=get_string(body, "holder") if "holder" in body else None,
        data=get_string(body, "data", "").encode(errors="surrogatepass"),
        warnings=list_name_warnings(body.get("name", "")),
        address=get_caller_host(request),
    )


def list_name_warnings(name: str) -> list[str]:
    """Warn about a `name` that may have been copied from a response, where it stands for a path."""
    if "/" not in name:
        return []
    path, plain = (json.dumps(segments, ensure_ascii=False) for segments in (name.split("/"), [name]))
    warning = (
        f"{name!r} is treated as a plain name, which does not conflict with the path {path}; "
        f'send that as "path" if you mean it, or the path {plain} to avoid this warning'
    )
    return [warning]


def parse_target(request: Request, default_namespace: str) -> tuple[str, tuple[str, ...] | None]:
    """Return the namespace and the path from the query string.

    The path is given as `?name=x` or `?path=users&path=42`. It is None if neither is present.
    """
    query = request.query_params
    names, path = query.getlist("name"), query.getlist("path")
    if len(names) > 1 or (names and path):
        raise BadRequest("specify either one name (?name=x) or a path (?path=users&path=42)")
    return get_query_param(request, "namespace", default_namespace), tuple(names or path) or None


def parse_location(request: Request, default_namespace: str) -> tuple[str, tuple[str, ...]]:
    """Return the namespace and the path. If neither is given, the namespace is "", which selects all of them."""
    namespace, path = parse_target(request, default_namespace)
    if not namespace:
        raise BadRequest("a namespace must not be empty")
    return namespace if path or "namespace" in request.query_params else "", path or ()


def get_query_param(request: Request, name: str, default: str) -> str:
    """Return a single-valued query parameter. It may be repeated only with the same value."""
    values = request.query_params.getlist(name) or [default]
    if len(set(values)) > 1:
        raise BadRequest(f"query parameter {name!r} has conflicting values; specify it only once")
    return values[0]


def get_query_flag(request: Request, name: str) -> bool:
    """Return a boolean query parameter, which is true if it is present, unless its value is one of `FALSE_WORDS`.

    No value is rejected, because the manual calls a flag true "if present", so callers may send anything.
    """
    values = {value.lower() not in FALSE_WORDS for value in request.query_params.getlist(name)}
    if len(values) > 1:
        raise BadRequest(f"query parameter {name!r} has conflicting values; specify it only once")
    return True in values


def get_fencing_token(request: Request) -> int:
    return get_path_number(request, "token")


def get_path_number(request: Request, name: str) -> int:
    """Return a number from the URL's path, which the route declares as `{name:digits}`."""
    text: str = request.path_params[name].lstrip("0") or "0"
    if len(text) > DIGITS_MAX:
        raise BadRequest(f"the {name} in the URL must have at most {DIGITS_MAX} digits, got {len(text)}")
    return int(text)


def get_string(body: dict[str, Any], name: str, default: str | None = None) -> str:
    value = body.get(name, default)
    if not isinstance(value, str):
        raise BadRequest(f"{name!r} must be a string, got {value!r:.80}")
    return value


def get_seconds(body: dict[str, Any], name: str, default: float | None = None) -> float:
    if (value := body.get(name, default)) is None:
        raise BadRequest(f"{name!r} is required; give a number of seconds or a string like '1m30s'")
    seconds = parse_seconds(value, require_unit=True) if isinstance(value, str) else value
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise BadRequest(f"{name!r} must be a number of seconds or a string like '1m30s', got {value!r:.80}")
    return seconds


def parse_uint(text: str, name: str) -> int:
    """Parse a non-negative integer from a query parameter or header. `name` is used in the error message."""
    if not text.isascii() or not text.isdigit() or len(text) > 18:
        raise BadRequest(f"{name} must be a non-negative integer, got {text!r:.80}")
    return int(text)


def _reject_conflicting_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    for name, value in pairs:
        if name in fields and fields[name] != value:
            raise BadRequest(f"field {name!r:.80} has conflicting values; specify it only once")
        fields[name] = value
    return fields


def _select_fields(fields: dict[str, Any], *allowed_fields: str) -> dict[str, Any]:
    """Refuse unknown fields, and leave out those that are null, which is how Go and .NET send an unset one."""
    for name in fields:
        if name not in allowed_fields:
            raise BadRequest(f"unknown field {name!r:.80}; valid fields are {', '.join(allowed_fields)}")
    return {name: value for name, value in fields.items() if value is not None}


def _parse_resources(body: dict[str, Any]) -> list[Resource]:
    if sum(name in body for name in ("name", "path", "resources")) != 1:
        raise BadRequest(
            'specify exactly one of "name" (a string), "path" (a list of strings) or "resources" (a list of objects)'
        )
    if "resources" not in body:
        return [_parse_resource([get_string(body, "name")] if "name" in body else body["path"], body)]
    items = body["resources"]
    if not isinstance(items, list) or not all(isinstance(item, dict) for item in items):
        raise BadRequest('"resources" must be a list of objects such as {"path": ["a", "b"], "mode": "read"}')
    return [_parse_resource_item(item, body) for item in items]


def _parse_resource_item(item: dict[str, Any], body: dict[str, Any]) -> Resource:
    item = _select_fields(item, "path", "mode")
    if "mode" in body and body["mode"] != item.get("mode", "write"):
        raise BadRequest('"mode" conflicts with "resources"; set "mode" on each resource instead')
    return _parse_resource(item.get("path"), item)


def _parse_resource(path: Any, fields: dict[str, Any]) -> Resource:
    if not isinstance(path, list) or not all(isinstance(segment, str) for segment in path):
        raise BadRequest(f"path must be a list of strings, got {path!r:.80}")
    mode = fields.get("mode", "write")
    if mode == "read":
        return read(*path)
    if mode == "write":
        return write(*path)
    if isinstance(mode, dict) and set(mode) <= {"units", "limit"}:
        numbers = _select_fields(mode, "units", "limit")
        if all(type(number) is int for number in numbers.values()):
            return units(path, numbers.get("units", 1), numbers.get("limit"))
    raise BadRequest(f'mode must be "write", "read" or an object such as {{"units": 1, "limit": 4}}, got {mode!r:.80}')
