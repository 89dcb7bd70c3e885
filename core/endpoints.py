"""Endpoints: where a node listens for clients. The ports of its other roles follow that one."""

import itertools
import re
from typing import Final

from . import limits
from .effects import Role
from .errors import BadRequest
from .wire.codec import INT_MAX

_HOST: Final = re.compile(r"[0-9A-Za-z][0-9A-Za-z._-]*|\[?[0-9A-Fa-f:.]+(%[0-9A-Za-z]+)?\]?")
"""A host name, or an IPv4 or IPv6 address. ZeroMQ would refuse most other texts only when it connects."""


def parse(endpoint: str) -> tuple[str, int]:
    """Return the host and the base port of an endpoint such as `tcp://10.0.0.1:7411`.

    Raises:
        BadRequest: it is not valid; the text says why.
    """
    scheme, separator, rest = endpoint.strip().partition("://")
    host, colon, port = rest.rpartition(":")
    if not separator or scheme != "tcp" or not colon or not host:
        raise BadRequest(f"an endpoint must look like tcp://HOST:PORT, got {_shown(endpoint)}")
    if _HOST.fullmatch(host) is None:
        raise BadRequest(f"the host of an endpoint must be a name or an address, got {_shown(host)}")
    highest = 65535 - limits.PORTS_PER_NODE + 1
    number = _number(port, highest)
    if number is None:
        raise BadRequest(
            f"the port of an endpoint must be between 1 and {highest} (a node also uses the ports above it), "
            f"got {_shown(port)}"
        )
    if len(endpoint) > limits.ENDPOINT_BYTES_MAX:
        raise BadRequest(f"an endpoint must have at most {limits.ENDPOINT_BYTES_MAX} characters, got {len(endpoint)}")
    return host, number


def is_valid(endpoint: str) -> bool:
    """Return whether `parse` accepts an endpoint."""
    try:
        parse(endpoint)
    except BadRequest:
        return False
    return True


def parse_list(endpoints: str) -> list[str]:
    """Return the endpoints of a comma-separated list, after checking each.

    Raises:
        BadRequest: one is not valid, or there is none.
    """
    found = [endpoint.strip() for endpoint in endpoints.split(",") if endpoint.strip()]
    if not found:
        raise BadRequest("give at least one endpoint, such as tcp://127.0.0.1:7411")
    for endpoint in found:
        parse(endpoint)
    return found


def parse_cluster(cluster: str) -> dict[int, str]:
    """Return node numbers and endpoints of `1=tcp://h1:7411,2=tcp://h2:7411`.

    Raises:
        BadRequest: the text names the wrong part.
    """
    members: dict[int, str] = {}
    for part in cluster.split(","):
        text, equals, endpoint = part.strip().partition("=")
        number = _number(text, INT_MAX)
        if not equals or number is None:
            raise BadRequest(f"a member must look like 1=tcp://HOST:PORT, got {_shown(part.strip())}")
        if number in members:
            raise BadRequest(f"node {number} is in the cluster twice")
        parse(endpoint)
        members[number] = endpoint.strip()
    if len(members) > limits.NODES_MAX:
        raise BadRequest(f"a cluster must have at most {limits.NODES_MAX} nodes, got {len(members)}")
    check_overlap(members)
    return dict(sorted(members.items()))


def of_role(endpoint: str, role: Role) -> str:
    """Return the endpoint of one role of the node whose clients connect to `endpoint`."""
    host, port = parse(endpoint)
    return f"tcp://{host}:{port + int(role)}"


def _number(text: str, highest: int) -> int | None:
    """Return the number in the text if it is between 1 and `highest`, else None."""
    if not text.isascii() or not text.isdigit() or len(text) > len(str(INT_MAX)):
        return None
    number = int(text)
    return number if 1 <= number <= highest else None


def _shown(text: str) -> str:
    return repr(text if len(text) <= 80 else text[:80] + "…")


def check_overlap(members: dict[int, str]) -> None:
    """Check that no two of these nodes would use the same port.

    Raises:
        BadRequest: two would, or an endpoint is not valid.
    """
    places = sorted((parse(endpoint), node) for node, endpoint in members.items())
    for ((host, port), node), ((other_host, other_port), other) in itertools.pairwise(places):
        if host == other_host and other_port - port < limits.PORTS_PER_NODE:
            raise BadRequest(
                f"nodes {node} and {other} overlap: each uses {limits.PORTS_PER_NODE} ports from its base on"
            )
