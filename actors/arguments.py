"""Validates the arguments of `lessor.embedded`, and rewords a node's errors to name those arguments."""

import inspect
import os
import re
from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

from ..core.durations import to_seconds
from ..core.endpoints import parse_cluster
from ..core.errors import BadRequest, LessorError
from ..core.extras import explain_install
from ..core.variables import parse_switch
from ..platforms.signatures import read_signature
from ..storage.failures import DirectoryInUse
from ..storage.postgresql_url import PostgresqlUrl
from ..storage.store_spec import CustomStore, resolve_store
from ..transport.ports import PORT_MAX, parse_host
from ..transport.security.secret import Secret, find_node_keys

_ARGUMENT_OF_FLAG: Final = {
    "--bind": "bind=",
    "--cluster": "cluster=",
    "--cluster-name": "cluster_name=",
    "--data": "data=",
    "--http-host": "http_host=",
    "--http-port": "http_port=",
    "--insecure": "insecure=True",
    "--join": "join=True",
    "--keys": "keys=",
    "--node-id": "node_id=",
    "--store": "store=",
    "--strict-namespaces": "strict_namespaces=True",
}

_FLAG: Final = re.compile(r"`[^`]*`|(?<= )--[a-z-]+(?![^ ,;:.)])")
"""A flag that stands alone. Quoted commands match as a whole, which protects their flags from being replaced."""

_PRE_FORK_HINT: Final = "Under a server with several workers, start the node only once, in the master process"


def reword[E: BaseException](error: E) -> E:
    """Replace the flags of `lessor serve` in an error's message with the corresponding arguments. Return the error.

    Call this only once for an error, because it may append a hint.
    """
    if isinstance(error, LessorError) and len(error.args) == 1:
        message = _FLAG.sub(lambda match: _ARGUMENT_OF_FLAG.get(match[0], match[0]), str(error))
        if isinstance(error, DirectoryInUse):
            message += f". {_PRE_FORK_HINT}"
        error.args = (message,)
    return error


def validate_directory(name: str, value: Any) -> Path:
    """Convert `value` to a path. Reject "", which is more likely an unset variable than the current directory."""
    try:
        path = os.fspath(value)
        if isinstance(path, str) and path and b"\0" not in os.fsencode(path):
            return Path(path).absolute()  # the application may change its working directory later
    except TypeError, UnicodeEncodeError:
        pass
    raise BadRequest(f"a node's {name} directory must be a path, got {value!r:.80}")


def find_keys(directory: Path | None) -> Path | Secret | None:
    try:
        return find_node_keys(directory)
    except BadRequest as error:
        raise reword(error) from None


def find_insecure(insecure: Any) -> bool:
    """Return the argument if it is given, and otherwise the value of LESSOR_INSECURE."""
    if insecure is not None:
        return bool(validate_type("insecure", insecure, bool))
    try:
        return parse_switch(os.environ.get("LESSOR_INSECURE") or "off")
    except ValueError as error:
        raise BadRequest(f"LESSOR_INSECURE {error}") from None


def validate_members(cluster: Any, node_id: Any) -> dict[int, str]:
    """Return the endpoints by node ID, given either a mapping or the text form of `--cluster`."""
    if isinstance(cluster, Mapping):
        cluster = ",".join(f"{node}={endpoint}" for node, endpoint in cluster.items())
    if not isinstance(cluster, str):
        raise BadRequest(f'cluster must be a dict or a string like "1=tcp://h1:7411,2=...", got {cluster!r:.80}')
    try:
        members = parse_cluster(cluster)
    except BadRequest as error:
        raise BadRequest(f"cluster is invalid: {error}") from None
    if not _is_int(node_id) or node_id not in members:
        raise BadRequest(f"node_id must be an int and one of the IDs in cluster, {list(members)}, got {node_id!r:.80}")
    return members


def validate_host(name: str, value: Any) -> str:
    """Return a host name or an IP address, or "" for the default."""
    try:
        return "" if value is None else parse_host(validate_type(name, value, str))
    except BadRequest:
        raise BadRequest(f"{name} must be a host name or an IP address, got {value!r:.80}") from None


def validate_http_port(value: Any) -> int:
    if not _is_int(value) or not 0 <= value <= PORT_MAX:
        raise BadRequest(f"http_port must be an int between 0 and {PORT_MAX}, got {value!r:.80}")
    return int(value)


def validate_store(value: Any) -> PostgresqlUrl | CustomStore | None:
    """Parse a store and import its factory.

    This must run on the caller's thread. If the caller is still importing the factory's module, any other thread would
    wait for that import, which in turn waits for the node.
    """
    try:
        store = resolve_store(value)
    except BadRequest as error:
        raise reword(error) from None
    if isinstance(store, PostgresqlUrl) and find_spec("psycopg") is None:
        raise ImportError(f"a PostgreSQL store requires psycopg; {explain_install('postgresql')}")
    return store


def validate_callback(value: Any) -> None:
    """Reject an `on_failure` that could not be called, since that would otherwise show only once the node fails."""
    if inspect.iscoroutinefunction(value):
        raise BadRequest(
            "on_failure is called from another thread, so it cannot be a coroutine function; "
            "pass a regular function that uses loop.call_soon_threadsafe"
        )
    try:
        read_signature(value).bind("role", "error")
    except ValueError:
        pass  # some built-in functions have no signature
    except TypeError:
        raise BadRequest(f"on_failure must be a function that takes (role, error), got {value!r:.80}") from None


def validate_timeout(value: Any) -> float:
    """Return a timeout in seconds. None means no timeout."""
    seconds: Any = float("inf") if value is None else to_seconds(value, "timeout")
    if (_is_int(seconds) or isinstance(seconds, float)) and seconds >= 0:
        return float(seconds)
    raise BadRequest(f"timeout must be a non-negative duration or None, got {value!r:.80}")


def validate_type(name: str, value: Any, kind: type) -> Any:
    """Return `value` if it has this type. A string such as "false" from the environment must not count as True."""
    if not isinstance(value, kind):
        raise BadRequest(f"{name} must be a {kind.__name__}, got {value!r:.80}")
    return value


def _is_int(value: Any) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)
