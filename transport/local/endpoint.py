"""Parses `local:DIR`."""

import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from ...core.endpoints import parse_list
from ...core.errors import BadRequest
from ...platforms.event_loops import resolve_links

PREFIX: Final = "local:"

_LOCAL: Final = re.compile(r"\s*local:(?!\d+/?\s*$)")  # local:7411 is a port on the host named "local"

_PATH: Final = re.compile(r"\s*(?:[A-Za-z]:|\.\.?|~)?[/\\]")


def pin_directory(endpoints: str) -> str:
    """Make the path in `local:DIR` independent of the working directory. Return other endpoints unchanged."""
    if not any(map(_LOCAL.match, endpoints.split(","))):
        return endpoints
    path = endpoints.strip().removeprefix(PREFIX)
    if not path or "\0" in path:
        raise BadRequest("local: must be followed by a directory, as in local:/var/lib/shop/locks")
    try:
        path = resolve_links(os.path.expanduser(path))  # noqa: PTH111 - never raises
    except FileNotFoundError:
        raise BadRequest(f"the working directory has been deleted; use an absolute path instead of {path!r}") from None
    if "," in path:
        raise BadRequest(f"local:DIR must be the only endpoint, with no comma in its full path, got {path!r:.200}")
    return PREFIX + path


def parse_endpoints(endpoints: str) -> list[str]:
    """Parse the endpoints of a client: either a list of nodes, or one local directory."""
    if _PATH.match(endpoints):
        raise BadRequest(f"an endpoint that is a directory starts with local:, as in local:{endpoints.strip():.200}")
    endpoints = pin_directory(endpoints)
    return [endpoints] if find_directory([endpoints]) else parse_list(endpoints)


def find_directory(endpoints: Sequence[str]) -> Path | None:
    """Return the directory that parsed endpoints name, if any."""
    if (
        endpoints
        and endpoints[0].startswith(PREFIX)
        and (path := Path(endpoints[0].removeprefix(PREFIX))).is_absolute()
    ):
        return path
    return None
