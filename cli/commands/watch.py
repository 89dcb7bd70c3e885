"""`lessor watch`: streams events as they happen, optionally starting from a past revision."""

import argparse
import datetime as dt
import math
import sys
import textwrap
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from ...client.errors import ServiceBusy, Unavailable
from ...client.logs import lock_log
from ...client.operations import UNREACHABLE_REVISION
from ...client.ops.serialization import serialize_event
from ...client.ops.status import ClusterStatus, query_status
from ...client.sansio.watch import Missed
from ...client.sync.watch import Watch
from ...core.bookkeeping import Listing
from ...core.wire.events import KINDS, Event, is_session_kind
from ...core.wire.reasons import format_reason
from ...transport.resolver import describe_unresolved_hosts
from .. import exit_codes
from ..connection import connect_client
from ..errors import describe_leaderless_fault, explain_silent_default, find_key_refusal
from ..log import silenced
from ..name_hints import print_name_hints
from ..names import PATH_HELP, Path, add_name_argument, format_path, get_path
from ..options import add_endpoints, add_json, add_request_timeout, non_empty_str, non_negative_int
from ..output import colourize, format_duration, print_error, print_json_line, printable, supports_colour
from ..parser import Commands, Parser
from ..suggestions import did_you_mean

SUMMARY = "Print events as they happen: a lease is queued, granted, renewed, released, expired or broken."
NOTES = """
The command runs until Ctrl-C. It survives node failures and leader changes, and reports when the service is not
responding. Each line starts with the event's time, revision and kind. `~` marks an estimated time, because events
that were logged under state version 1 have no timestamp.

--since replays past events. Every node retains about half a million, even across restarts, and reports older ones as
missed. Renewals are retained only among the last 10,000 events, and are then left out without a report. A leader that
once caught up from a snapshot may have a gap in its history. To read those events from another node, make that one the
leader with `lessor leader transfer`.

If the cluster has been restored or replaced since that revision, the command reports a reset, and continues with the
new cluster's events. With --json, these reports are lines of the kinds `missed` and `reset`.

Events of lessor's own locks, such as .ready, are printed only with --all, or if NAME or --namespace names them.
"""
KINDS_HELP = textwrap.fill(f"The kinds of events are {', '.join(KINDS)}.", 118)
EXAMPLES = """
lessor watch                              the `default` namespace
lessor watch nightly-report               one name
lessor watch --path users --below         /users and everything below it
lessor watch --since 0                    replay all retained events first
lessor watch --all                        all namespaces, including session events
lessor watch --kind expired,broken        only leases that were lost
lessor watch --json | jq -r .holder
"""

IDLE_TIMEOUT_S: Final = 2.0
"""How long to wait for an event before checking that the service is still available."""

RETRY_INTERVAL_S: Final = 0.5
"""The delay between checks during an outage."""

STATUS_TIMEOUT_S: Final = 1.0

COLOURS: Final = {
    "queued": "blue",
    "granted": "green",
    "renewed": "dim",
    "released": "cyan",
    "marked": "green",
    "unmarked": "dim",
    "expired": "red",
    "broken": "red",
    "cancelled": "yellow",
    "timed_out": "yellow",
}


def register(commands: Commands[Parser]) -> None:
    parser = commands.add_parser(
        "watch",
        help="print events as they happen",
        summary=SUMMARY,
        notes=f"{NOTES}\n{KINDS_HELP}\n{PATH_HELP}",
        examples=EXAMPLES,
        codes="1 2 74 121 128+N",
        failure="the key may see nothing of what is watched",
    )
    add_name_argument(parser, "print only events for this name", required=False)
    parser.switch("--below", refuses_env=True, help="include events for all paths below NAME")
    parser.option(
        "--kind",
        env=True,
        metavar="KINDS",
        parse=_parse_kinds,
        default=[],
        default_text="all kinds",
        repeated=True,
        help="print only events of these comma-separated kinds",
    )
    parser.option(
        "--since",
        env=True,
        metavar="REVISION",
        parse=non_negative_int,
        default_text="now",
        help="start after this revision",
    )
    add_endpoints(parser)
    add_request_timeout(parser, 10.0)
    parser.option(
        "--namespace",
        env=True,
        metavar="NAME",
        parse=non_empty_str,
        default="default",
        help="print only events in this namespace",
    )
    parser.switch("--all", refuses_env=True, help="print events in all namespaces, including session events")
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def _parse_kinds(text: str) -> list[str]:
    kinds = [kind.strip().lower().replace("-", "_") for kind in text.split(",")]
    for kind in kinds:
        if kind not in KINDS:
            raise argparse.ArgumentTypeError(f"unknown event kind {kind!r}{did_you_mean(kind, KINDS)}")
    return kinds


def run(options: argparse.Namespace) -> int:
    if options.all and options.name is not None:
        options.parser.error("NAME cannot be used with --all")
    if options.below and options.name is None:
        options.parser.error("--below requires a NAME")
    for kind in options.kind:
        if is_session_kind(kind) and not options.all:
            options.parser.error(f"--kind {kind} requires --all")
    path = () if options.name is None else get_path(options)
    try:
        with silenced(lock_log), connect_client(options) as client:
            name, below = None if options.all else path, options.below or not path
            # Use `events` instead of `client.revision`, so that a refusal names the path that is being watched.
            read_page = partial(client.events, name, since=UNREACHABLE_REVISION, below=below)
            monitor = OutageMonitor(lambda: read_page().revision, options.endpoints)
            since: int | None = options.since
            while since is None:
                since = monitor.poll_revision()
            with suppress(Unavailable):  # the watch itself outlasts an outage
                print_name_hints(client, options)
            with client.watch(name, below=below, since=since) as watch:
                _follow(watch, monitor, path, options)
    except KeyboardInterrupt:
        return exit_codes.INTERRUPTED
    raise AssertionError("a watch only ends on interrupt")


def _follow(watch: Watch, monitor: OutageMonitor, path: Path, options: argparse.Namespace) -> None:
    estimator = EventTimeEstimator(options.endpoints)
    while True:
        event = watch.next(timeout=IDLE_TIMEOUT_S if monitor.available else RETRY_INTERVAL_S)
        if event is None:
            monitor.poll_revision()
            continue
        monitor.mark_available()
        if isinstance(event, Missed):
            (_print_reset if event.reset else _print_missed)(event, options)
        elif _matches_filter(event, path, options):
            _print_event(event, options, None if event.wall_ms else estimator.estimate(event))


class OutageMonitor:
    """Reports on stderr when the service becomes unavailable and when it recovers."""

    def __init__(self, read_revision: Callable[[], int], endpoints: Sequence[str]) -> None:
        self.available = False
        self._read_revision = read_revision
        self._endpoints = list(endpoints)
        self._last_message = ""

    def poll_revision(self) -> int | None:
        """Return the current revision. During an outage, report the cause, sleep briefly and return None."""
        outage = _describe_outage(query_status(self._endpoints, STATUS_TIMEOUT_S), self._endpoints)
        if not outage:
            try:
                revision = self._read_revision()
            except (Unavailable, ServiceBusy) as error:
                outage = str(error)
            else:
                self.mark_available()
                return revision
        self.available = False
        if outage != self._last_message:
            dns_error = describe_unresolved_hosts(self._endpoints)
            print_error("watch", f"{outage}; {dns_error}" if dns_error else outage)
            self._last_message = outage
        time.sleep(RETRY_INTERVAL_S)
        return None

    def mark_available(self) -> None:
        if not self.available:
            print_error("watch", "watching")
        self.available, self._last_message = True, ""


def _describe_outage(cluster: ClusterStatus, endpoints: list[str]) -> str:
    if not cluster.responses:
        return (
            find_key_refusal(cluster) or explain_silent_default(cluster) or f"no response from {', '.join(endpoints)}"
        )
    if not cluster.leader:
        return describe_leaderless_fault(cluster) or "no leader is known, so no events can occur"
    return ""


class EventTimeEstimator:
    """Estimates wall-clock times for the events of state version 1, which carry only a lease clock reading."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self._endpoints = endpoints
        self._clock_origin: dt.datetime | None = None
        self._synced_at = -math.inf

    def estimate(self, event: Event) -> dt.datetime | None:
        """Estimate the event's time, assuming that the lease clock never paused. Return None if no node responds."""
        if time.monotonic() >= self._synced_at + IDLE_TIMEOUT_S:
            clocks = [response.clock_ms for response in query_status(self._endpoints).responses]
            self._clock_origin = dt.datetime.now(dt.UTC) - dt.timedelta(milliseconds=max(clocks)) if clocks else None
            self._synced_at = time.monotonic()
        return self._clock_origin and self._clock_origin + dt.timedelta(milliseconds=event.clock_ms)


def _matches_filter(event: Event, path: Path, options: argparse.Namespace) -> bool:
    if options.kind and event.kind not in options.kind:
        return False
    if options.all:
        return True
    if not Listing(path).shows_event(event):
        return False
    below = options.below or options.name is None
    return not is_session_kind(event.kind) and event.concerns(options.namespace, path, below=below)


def _print_reset(missed: Missed, options: argparse.Namespace) -> None:
    if options.json:
        print_json_line({"kind": "reset", "revision": missed.last})
    print_error(
        "watch",
        f"revisions have been reset: the cluster was restored or replaced, and its events start after {missed.last}",
    )


def _print_missed(missed: Missed, options: argparse.Namespace) -> None:
    if options.json:
        print_json_line({"kind": "missed", "first": missed.first, "last": missed.last, "count": missed.count})
    print_error("watch", f"missed {missed.count} events, revisions {missed.first} to {missed.last}")


def _print_event(event: Event, options: argparse.Namespace, estimated_time: dt.datetime | None) -> None:
    if options.json:
        print_json_line(serialize_event(event, estimated_time))
        return
    kind = f"{event.kind:15}"
    if supports_colour(sys.stdout) and event.kind in COLOURS:
        kind = colourize(kind, COLOURS[event.kind])
    shows = Listing().shows_event
    others = [path for path in event.others if options.all or shows(replace(event, path=path, others=()))]
    name = ", ".join(format_path(path) for path in (event.path, *others)) if event.path or event.claim else ""
    if event.kind == "members_changed":  # its path lists the node IDs
        name = f"the members are now {', '.join(event.path)}"
    if options.all and event.namespace:
        name = f"{event.namespace}: {name}"
    parts = [f"{_format_time(event, estimated_time):>12}  {event.revision:>8}  {kind}"]
    if name:
        parts.append(name)
    if event.token:
        parts.append(f"token {event.token}")
    if event.holder:
        parts.append(printable(event.holder))
    if event.expires_at_ms:
        parts.append(f"for {format_duration((event.expires_at_ms - event.clock_ms) / 1000)}")
    if event.session and not (event.path or event.claim):
        parts.append(f"session {event.session}")
    if reason := format_reason(event):
        parts.append(f"({printable(reason)})")
    print("  ".join(parts), flush=True)


def _format_time(event: Event, estimated_time: dt.datetime | None) -> str:
    """Format the event's local time, including the date unless it is today."""
    if not event.wall_ms and estimated_time is None:
        return "unknown"
    timestamp = (estimated_time or dt.datetime.fromtimestamp(event.wall_ms / 1000, dt.UTC)).astimezone()
    day = "" if timestamp.date() == dt.datetime.now(timestamp.tzinfo).date() else f"{timestamp:%Y-%m-%d}T"
    return f"{'' if event.wall_ms else '~'}{day}{timestamp:%H:%M:%S}.{timestamp.microsecond // 1000:03}"
