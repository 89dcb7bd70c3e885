"""`lessor show`: who holds a path, who waits for it, and why it is not free."""

import argparse
from typing import Any

from ...client.errors import NotAllowed
from ...client.sync.client import Client
from ...client.views import Description, Lapse, LeaseView
from ...core.wire.resources import Mode
from .. import exit_codes
from ..claims import PathClaims, as_json, blocks, claims_at, holder_json, mode, overlap, resource_at
from ..names import PATHS, Path, add_name, called, path_of, shown
from ..options import client, finish
from ..output import complain, counted, data_fields, print_json, printable, short, shown_data, table
from ..parser import Commands, Parser

SUMMARY = "Show who holds a name, since when and until when, who waits for it, and why it is not free."
NOTES = (
    """
The output has only the lines that apply:

  holder, token   who holds it. Modes: write (alone), read (shared with other readers), or units of a semaphore
  above, below    a lease on a path above or below this one, which blocks it
  waiting         the queue, first come, first served
  kept back       the first in the queue needs several names at once, and another one of them is not free
  pinned by       a pinned lease does not expire
  closed          the last lease expired or was broken, and the name stays closed for the lock delay
  last lapse      the last lease that expired or was broken, and why

The answer can be outdated a moment later. To decide who may work, acquire the lease instead.
"""
    + PATHS
)
EXAMPLES = """
lessor show nightly-report
lessor show --path users/42                            a path of two segments
lessor show nightly-report --json | jq .token
lessor show -- -odd-name                               a name that starts with a dash
"""

HEADER = "HOLDER TOKEN MODE HELD EXPIRES TTL SESSION DATA".split()
NUMBERS = "TOKEN HELD EXPIRES TTL SESSION".split()
LABEL = 13
OTHER_NAMES_MAX = 10
"""How many other names of the first in the queue are looked up, with one request each."""


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "show",
        help="show who holds a name, and who waits",
        usage="lessor show NAME [options]",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        codes="0 1 2 74 121 128+N",
        failure="the name is not held, nor a path above or below it",
    )
    add_name(parser, "the name to show")
    finish(parser, run)


def run(options: argparse.Namespace) -> int:
    """Show one path."""
    path = path_of(options)
    with client(options) as service:
        about = service.about(path)
        claims = claims_at(path, about.leases)
        above = {} if claims.held else closed_above(service, path)
        elsewhere = kept_back_by(service, claims)
    if options.json:
        print_json(all_as_json(options.namespace, claims, about, above, elsewhere))
    else:
        print_all(options.namespace, claims, about, above, elsewhere)
    if claims.held:
        return exit_codes.OK
    if not options.json:
        closed = max([about.closed_for, *(lapse.closed_for for lapse in above.values())])
        delay = f", but it stays closed for {short(closed)}" if closed else ""
        complain("show", f"nobody holds {called(path)} in namespace {options.namespace!r}{delay}")
    return exit_codes.FAILED


def closed_above(service: Client, path: Path) -> dict[Path, Lapse]:
    """Return the paths above this one that are closed by a lock delay, and so close this one, too."""
    found = {path[:size]: _if_visible(service, path[:size]) for size in range(len(path))}
    return {above: about.lapse for above, about in found.items() if about and about.lapse and about.lapse.closed_for}


def _if_visible(service: Client, path: Path) -> Description | None:
    """Describe a path that the user did not ask for, and that the key may not be allowed to see."""
    try:
        return service.about(path)
    except NotAllowed:
        return None


def kept_back_by(service: Client, claims: PathClaims) -> list[tuple[Path, LeaseView]]:
    """Return the claims that block the first in the queue on other names: it gets all its names at once, or none."""
    found: list[tuple[Path, LeaseView]] = []
    for first in claims.waiting[:1]:
        others = [resource for resource in first.resources if not overlap(resource.path, claims.path)]
        for resource in others[:OTHER_NAMES_MAX]:
            about = _if_visible(service, resource.path)
            if about is None or (resource.mode == Mode.COUNT and about.units + resource.count <= about.limit):
                continue
            ahead = [view for view in about.leases if not view.waiting or view.claim < first.claim]
            found += [(resource.path, view) for view in ahead if blocks(view, resource)][:1]
    return found


def all_as_json(
    namespace: str,
    claims: PathClaims,
    about: Description,
    above: dict[Path, Lapse],
    elsewhere: list[tuple[Path, LeaseView]],
) -> dict[str, Any]:
    """Return everything about a path as a JSON object, whose keys are always the same."""
    return {
        **as_json(namespace, claims),
        "overlapping": [
            {"path": list(resource_at(view, claims.path).path), **holder_json(view, claims.path)}
            for view in claims.overlapping
        ],
        "kept_back_by": [
            {"path": list(path), "holder": view.holder, "token": view.token or None, "waiting": view.waiting}
            for path, view in elsewhere
        ],
        "semaphore": _semaphore(about),
        "pins": list(about.pins),
        "closed_for": max([about.closed_for, *(lapse.closed_for for lapse in above.values())]) or None,
        "lapsed": about.lapse and _lapse_json(about.lapse),
        "register_version": about.version or None,
    }


def _semaphore(about: Description) -> dict[str, Any] | None:
    if not about.limit:
        return None
    data = about.data if about.created else None
    return {"limit": about.limit, "units": about.units, "created": about.created, **data_fields(data)}


def _lapse_json(lapse: Lapse) -> dict[str, Any]:
    return {
        "holder": lapse.holder,
        "token": lapse.token,
        "why": lapse.why,
        "ended_ago": lapse.ended_ago,
        "held_for": lapse.held_for,
    }


def print_all(
    namespace: str,
    claims: PathClaims,
    about: Description,
    above: dict[Path, Lapse],
    elsewhere: list[tuple[Path, LeaseView]],
) -> None:
    """Print everything about a path."""
    _print("name", shown(claims.path))
    _print("namespace", namespace)
    if about.limit:
        written = any(resource_at(view, claims.path).mode == Mode.WRITE for view in claims.holders)
        origin = "created" if about.created else "not created: it exists while it is held or waited for"
        _print("semaphore", f"{about.limit if written else about.units} of {about.limit} units held; {origin}")
        if about.created and about.data:
            _print("its data", shown_data(about.data))
    _print_holders(claims)
    for view in claims.overlapping:
        _print_overlapping(view, claims.path)
    if claims.waiting:
        _print("waiting", f"{len(claims.waiting)}, in this order")
        for place, view in enumerate(claims.waiting, start=1):
            _print_waiter(place, view, claims.path)
    for path, view in elsewhere:
        holder = printable(view.holder)
        blocker = f"for which {holder} queued earlier" if view.waiting else f"which {holder} holds (token {view.token})"
        _print("kept back", f"the first in the queue also needs {called(path)}, {blocker}")
    if claims.observing:
        waits = counted(claims.observing, "client waits", "clients wait")
        _print("observing", f"{waits} until it is free, without a place in the queue")
    if about.pins:
        _print("pinned by", ", ".join(map(printable, about.pins)) + "; its leases do not expire")
    for path, lapse in above.items():
        delay = " (lock delay)" if lapse.token else ""
        _print("closed", f"for {short(lapse.closed_for)} more: {_lapsed(lapse)}, on {called(path)}{delay}")
    if about.lapse is not None:
        _print("last lapse", _lapsed(about.lapse))
        if about.closed_for:
            delay = " after that lease (lock delay)" if about.lapse.token else ""
            _print("closed", f"for {short(about.closed_for)} more{delay}")
    if about.version:
        _print("register", f"version {about.version}")


def _print_holders(claims: PathClaims) -> None:
    if not claims.holders:
        _print("holder", "nobody holds this path itself" if claims.overlapping else "nobody")
    elif len(claims.holders) == 1:
        (view,) = claims.holders
        _print("holder", printable(view.holder))
        _print("token", str(view.token))
        _print("mode", mode(resource_at(view, claims.path)))
        _print("held for", short(view.held_for))
        _print("expires in", f"{short(view.expires_in)}, unless renewed")
        _print("ttl", short(view.ttl) if view.ttl else "none: it lasts as long as its session")
        _print("session", "none: detached" if view.detached or not view.session else str(view.session))
        others = [resource for resource in view.resources if resource.path != claims.path]
        if others:
            _print("held with", ", ".join(f"{shown(resource.path)} ({mode(resource)})" for resource in others))
        if view.data:
            _print("data", shown_data(view.data))
    else:
        _print("holders", f"{len(claims.holders)}")
        rows = [_row(view, claims.path) for view in claims.holders]
        print("\n".join("  " + text for text in table(HEADER, rows, NUMBERS).splitlines()))


def _row(view: LeaseView, path: Path) -> list[Any]:
    return [
        printable(view.holder),
        view.token,
        mode(resource_at(view, path)),
        short(view.held_for),
        f"in {short(view.expires_in)}",
        short(view.ttl) if view.ttl else "session",
        "detached" if view.detached or not view.session else view.session,
        shown_data(view.data) if view.data else "",
    ]


def _print_overlapping(view: LeaseView, path: Path) -> None:
    resource = resource_at(view, path)
    above = len(resource.path) < len(path)
    holder = f"{called(resource.path)} is held by {printable(view.holder)} ({mode(resource)}, token {view.token})"
    times = f"for {short(view.held_for)}, expires in {short(view.expires_in)}"
    _print("above it" if above else "below it", f"{holder} {times}")


def _print_waiter(place: int, view: LeaseView, path: Path) -> None:
    resource = resource_at(view, path)
    of = "" if resource.path == path else f" of {called(resource.path)}"
    what = f", {mode(resource)}{of}" if of or resource.mode != Mode.WRITE else ""
    print(f"{place:>{LABEL - 2}}. {printable(view.holder)}{what}, for {short(view.held_for)}")


def _lapsed(lapse: Lapse) -> str:
    if not lapse.token:  # no lease: the cluster was restored from a backup
        return printable(lapse.why)
    why = "it expired" if lapse.why == "expired" else printable(lapse.why)
    return f"token {lapse.token} of {printable(lapse.holder)} ended {short(lapse.ended_ago)} ago: {why}"


def _print(label: str, text: str) -> None:
    print(f"{label + ':':{LABEL}}{text}")
