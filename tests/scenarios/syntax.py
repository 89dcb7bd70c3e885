"""Parses client requests in scenarios, and formats messages as single lines.

Zero, empty and default values (`DEFAULTS`) are omitted, as are the fields in `NOISE`, so that a
new message field changes only the scenarios that use it.
"""

import dataclasses
import re
from collections.abc import Iterator
from typing import Any, Final

from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.wire.codec import decode
from lessor.core.wire.commands import FOREVER, Claim, Command, Operation, Release, Renew
from lessor.core.wire.events import Event
from lessor.core.wire.messages import Fetched, SnapshotChunk, Vote
from lessor.core.wire.requests import Announce, Notice, Request, Response
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import ClaimInfo, ClaimPhase, ClaimStatus

NAMESPACE: Final = "default"
DEFAULTS: Final = {"namespace": NAMESPACE}
NOISE: Final = frozenset({"tag", "acked_below", "node", "revision", "incarnation", "message", "proof", "cluster"})
TYPE_NOISE: Final[dict[type, frozenset[str]]] = {
    Response: frozenset({"version"}),
    Announce: frozenset({"version"}),
    Claim: frozenset({"confirm_above_ms"}),
    Release: frozenset({"session"}),
    Renew: frozenset({"session"}),
    Event: frozenset({"slot", "clock_ms", "claim"}),
    SnapshotChunk: frozenset({"total", "data"}),  # the size of a snapshot is of no interest in a scenario
    ClaimInfo: frozenset({"since_ms", "session", "claim"}),
}
PLAIN: Final = (Response, ClaimInfo, ClaimStatus, Command, Event, Notice, Request, Resource, Vote)
"""Recognizable by their fields, so their names are left out."""


# --- client requests -------------------------------------------------------------------------------------------------


def duration(text: str) -> int:
    """Parse `250ms`, `1.5s` or `forever` into milliseconds."""
    if text == "forever":
        return FOREVER
    number, factor = (text[:-2], 1) if text.endswith("ms") else (text.removesuffix("s"), 1000)
    return round(float(number) * factor)


def split_options(args: list[str]) -> tuple[list[str], dict[str, str]]:
    """Split a command's arguments into positional arguments and `name=value` options."""
    options = dict(arg.split("=", 1) for arg in args if "=" in arg)
    return [arg for arg in args if "=" not in arg], options


def claim(holder: str, args: list[str]) -> Claim:
    """Parse `NAME [ttl=10s] [wait=5s] [data=TEXT] [detached]` into a claim."""
    (name, *flags), options = split_options(args)
    built = Claim(
        namespace=NAMESPACE,
        resources=(Resource((name,)),),
        holder=holder,
        data=options.pop("data", "").encode(),
        ttl_ms=duration(options.pop("ttl", "0s")),
        wait_ms=duration(options.pop("wait", "0s")),
        detached="detached" in flags,
    )
    if options or set(flags) - {"detached", "norenew"}:
        raise ValueError(f"unknown words in: {' '.join(args)}")
    return built


# --- output ----------------------------------------------------------------------------------------------------------


def ms(value: int) -> str:
    """Format milliseconds as `350ms`, `10.2s` or `forever`."""
    if value == FOREVER:
        return "forever"
    return f"{value}ms" if 0 < value < 1000 else f"{f'{value / 1000:.3f}'.rstrip('0').rstrip('.')}s"


def span(what: str, first: int, last: int) -> str:
    """Return `slot 4` or `slots 4-6`."""
    return f"{what} {first}" if first == last else f"{what}s {first}-{last}"


def show(value: Any) -> str:
    """Format a message, command, result or event as one line."""
    name = type(value).__name__
    if isinstance(value, Operation):
        name = re.sub(r"(?<=[a-z])(?=[A-Z])", "-", name).lower()
    return " ".join([*([] if isinstance(value, PLAIN) else [name]), *_fields(value)])


def _fields(value: Any) -> Iterator[str]:
    quiet = NOISE | TYPE_NOISE.get(type(value), frozenset())
    for field in dataclasses.fields(value):
        item, name = getattr(value, field.name), field.name
        if name in ("phase", "previous_phase"):
            yield ClaimPhase(item).name.lower()
        elif name == "granted" and not item:
            yield "denied"
        elif isinstance(value, Event) and name == "cause" and item == value.kind:
            continue
        elif item and item != NO_BALLOT and name not in quiet and item != DEFAULTS.get(name):
            yield _field(value, name, item)


def _field(value: Any, name: str, item: Any) -> str:
    match item:
        case bool():
            return name
        case Ballot():
            return str(item) if name in ("ballot", "term") else f"{name}={item}"
        case int() if name.endswith("_ms"):
            return f"{name.removesuffix('_ms')}={ms(item)}"
        case int() if name == "number":
            return f"#{item}"
        case int() if name == "session":
            return f"s{item}"
        case bytes() if name == "entry":
            return show(decode(item))
        case bytes():
            return f"{name}={item.rstrip(b'.').decode()}"
        case (Vote(slot=first), *_) if isinstance(value, Fetched):
            return span("slot", first, item[-1].slot)
        case tuple() if name == "path":
            return "/".join(item)
        case tuple() if name == "commands":
            return f"[{'; '.join(show(decode(command)) for command in item)}]"
        case tuple() if name == "resources":
            return "+".join(show(resource) for resource in item)
        case tuple():
            return f"[{'; '.join(show(part) if dataclasses.is_dataclass(part) else str(part) for part in item)}]"
        case str() if name in ("kind", "code", "leader_endpoint"):
            return item
        case _ if dataclasses.is_dataclass(item):
            return show(item)
        case _:
            return f"{name}={item}"
