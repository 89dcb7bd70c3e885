"""`lessor watch`: prints events as they happen, and earlier ones since a revision."""

import argparse
import datetime as dt
import math
import sys
import time
from collections.abc import Sequence
from typing import Any, Final

from ...client.errors import ServiceBusy, Unavailable
from ...client.sansio.watch import Missed
from ...client.status import ClusterStatus, ask_status
from ...client.sync.client import Client
from ...client.sync.watch import Watch
from ...core.wire.events import Event
from ...core.wire.reasons import in_words
from ...transport.resolver import why_unresolved
from .. import exit_codes
from ..names import PATHS, Path, add_name, path_of, shown
from ..options import add_endpoints, add_json, add_request_timeout, client, whole, word
from ..output import colourful, complain, paint, print_json_line, printable, short
from ..parser import Commands, Parser

SUMMARY = "Print events as they happen: a lease is queued, granted, renewed, released, expired or broken."
NOTES = (
    """
The command runs until Ctrl-C. It continues when a node fails or another node leads, and reports when the service does
not answer. Each line has the time of the event, its revision and its kind. `~` marks an estimated time: nodes of
release 0.1 do not report it.

--since also prints earlier events. Every node keeps the latest 10,000 events, also over restarts. Older ones are
reported as missed.
"""
    + PATHS
)
EXAMPLES = """
lessor watch                              the namespace `default`
lessor watch nightly-report               one name
lessor watch --path users --below         /users, and all paths below it
lessor watch --since 0                    begin with all events that are kept
lessor watch --all                        all namespaces, and the sessions of clients
lessor watch --json | jq -c 'select(.kind == "expired")'
"""

SILENCE_S: Final = 2.0
"""After this time without an event, the nodes are asked whether the service works."""

RETRY_S: Final = 0.5
"""How long to wait before asking a service again that did not work."""

ASK_TIMEOUT_S: Final = 1.0

COLOURS: Final = {
    "queued": "blue",
    "granted": "green",
    "renewed": "dim",
    "released": "cyan",
    "expired": "red",
    "broken": "red",
    "cancelled": "yellow",
    "timed_out": "yellow",
}


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "watch",
        help="print events as they happen",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        codes="2 74 121 128+N",
    )
    add_name(parser, "print only events of this name", required=False)
    parser.switch("--below", help="also print events of all paths below NAME")
    parser.option("--since", metavar="REVISION", read=whole, shown="now", help="begin after this revision")
    add_endpoints(parser)
    add_request_timeout(parser, 10.0)
    parser.option(
        "--namespace", metavar="NAME", read=word, default="default", help="print only events of this namespace"
    )
    parser.switch("--all", help="print events of all namespaces, and of sessions")
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Print until Ctrl-C."""
    if options.all and options.name is not None:
        options.parser.error("NAME cannot be used with --all")
    if options.below and options.name is None:
        options.parser.error("--below needs a NAME")
    path = () if options.name is None else path_of(options)
    try:
        with client(options) as service:
            outages = Outages(service, options.endpoints)
            since: int | None = options.since
            while since is None:
                since = outages.look()
            with service.watch(None if options.all else path, below=options.below or not path, since=since) as watch:
                _follow(watch, outages, path, options)
    except KeyboardInterrupt:
        return exit_codes.INTERRUPTED
    raise AssertionError("a watch does not end by itself")


def _follow(watch: Watch, outages: "Outages", path: Path, options: argparse.Namespace) -> None:
    clock = LeaseClock(options.endpoints)
    last = 0
    while True:
        event = watch.next(timeout=SILENCE_S if outages.ended else RETRY_S)
        if event is None:
            if _restarted(outages.look(), last):
                last = 0
            continue
        outages.end()
        revision = event.last if isinstance(event, Missed) else event.revision
        _restarted(revision, last)
        last = revision
        if isinstance(event, Missed):
            _print_missed(event, options)
        elif options.all or _is_wanted(event, path, options):
            _print(event, options, None if event.wall_ms else clock.time_of(event))


def _restarted(revision: int | None, last: int) -> bool:
    """Return whether the revisions have started again, and report it."""
    if revision is None or revision >= last:
        return False
    complain("watch", "the revisions start again: this is another cluster, or one with new data directories")
    return True


class Outages:
    """Reports on stderr why there are no events, and when the service works again."""

    def __init__(self, service: Client, endpoints: Sequence[str]) -> None:
        """Start without knowing whether the service answers."""
        self.ended = False
        self._service = service
        self._endpoints = list(endpoints)
        self._reported = ""

    def look(self) -> int | None:
        """Return the current revision. If the service does not answer, report why, wait a moment and return None."""
        outage = _outage(ask_status(self._endpoints, ASK_TIMEOUT_S), self._endpoints)
        if not outage:
            try:
                revision = self._service.revision()
            except (Unavailable, ServiceBusy) as error:
                outage = str(error)
            else:
                self.end()
                return revision
        self.ended = False
        if outage != self._reported:
            why = why_unresolved(self._endpoints)
            complain("watch", f"{outage}; {why}" if why else outage)
            self._reported = outage
        time.sleep(RETRY_S)
        return None

    def end(self) -> None:
        """Note that the service answers, and report it if it did not before."""
        if not self.ended:
            complain("watch", "watching")
        self.ended, self._reported = True, ""


def _outage(cluster: ClusterStatus, endpoints: list[str]) -> str:
    if not cluster.answers:
        return f"no node answers at {', '.join(endpoints)}"
    if not cluster.leader:
        return "no leader is known, so nothing can change"
    return ""


class LeaseClock:
    """Estimates the time of events that have none, as those of nodes of release 0.1."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        """Start without having asked."""
        self._endpoints = endpoints
        self._began: dt.datetime | None = None
        self._asked_at = -math.inf

    def time_of(self, event: Event) -> dt.datetime | None:
        """Return the time of the event, assuming that the lease clock never stood still; None if no node answers."""
        if time.monotonic() >= self._asked_at + SILENCE_S:
            clocks = [answer.clock_ms for answer in ask_status(self._endpoints).answers]
            self._began = dt.datetime.now(dt.UTC) - dt.timedelta(milliseconds=max(clocks)) if clocks else None
            self._asked_at = time.monotonic()
        return self._began and self._began + dt.timedelta(milliseconds=event.clock_ms)


def as_json(event: Event, estimated: dt.datetime | None = None) -> dict[str, Any]:
    """Return an event as a JSON object; `estimated` is its time if it has none itself."""
    when = dt.datetime.fromtimestamp(event.wall_ms / 1000, dt.UTC) if event.wall_ms else estimated
    return {
        "revision": event.revision,
        "kind": event.kind,
        "namespace": event.namespace,
        "name": "/".join(event.path),
        "path": list(event.path),
        "others": [list(path) for path in event.others],
        "holder": event.holder,
        "token": event.token,
        "claim": event.claim,
        "session": event.session,
        "slot": event.slot,
        "clock_ms": event.clock_ms,
        "expires_at_ms": event.expires_at_ms,
        "why": in_words(event),
        "cause": event.cause,
        "who": event.who,
        "address": event.address,
        "time": when and when.isoformat(timespec="milliseconds"),
        "time_estimated": not event.wall_ms,
    }


def _is_wanted(event: Event, path: Path, options: argparse.Namespace) -> bool:
    below = options.below or options.name is None
    return not event.kind.startswith("session_") and event.concerns(options.namespace, path, below=below)


def _print_missed(missed: Missed, options: argparse.Namespace) -> None:
    if options.json:
        print_json_line({"kind": "missed", "first": missed.first, "last": missed.last, "count": missed.count})
    complain("watch", f"missed {missed.count} events, revisions {missed.first} to {missed.last}")


def _print(event: Event, options: argparse.Namespace, estimated: dt.datetime | None) -> None:
    if options.json:
        print_json_line(as_json(event, estimated))
        return
    kind = f"{event.kind:15}"
    if colourful(sys.stdout) and event.kind in COLOURS:
        kind = paint(kind, COLOURS[event.kind])
    name = ", ".join(shown(path) for path in (event.path, *event.others)) if event.path or event.claim else ""
    if options.all and event.namespace:
        name = f"{event.namespace}: {name}"
    parts = [f"{_time_of(event, estimated):>12}  {event.revision:>8}  {kind}"]
    if name:
        parts.append(name)
    if event.token:
        parts.append(f"token {event.token}")
    if event.holder:
        parts.append(printable(event.holder))
    if event.expires_at_ms:
        parts.append(f"for {short((event.expires_at_ms - event.clock_ms) / 1000)}")
    if event.session and not name:
        parts.append(f"session {event.session}")
    if why := in_words(event):
        parts.append(f"({printable(why)})")
    print("  ".join(parts), flush=True)


def _time_of(event: Event, estimated: dt.datetime | None) -> str:
    """Return the time of an event, with the date if that is not today."""
    if not event.wall_ms and estimated is None:
        return "unknown"
    when = (estimated or dt.datetime.fromtimestamp(event.wall_ms / 1000, dt.UTC)).astimezone()
    day = "" if when.date() == dt.datetime.now(when.tzinfo).date() else f"{when:%Y-%m-%d}T"
    return f"{'' if event.wall_ms else '~'}{day}{when:%H:%M:%S}.{when.microsecond // 1000:03}"
