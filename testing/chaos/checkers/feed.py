"""Checks based on the event feed, as recorded by the observers. Events are in log order."""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import pairwise

from ....core import limits
from ....core.wire.events import CLAIM_END_KINDS, GRANT_END_KINDS
from ..config import KILLED_PREFIXES, OBSERVER_PREFIX, is_probe, to_pool
from ..history import (
    OK,
    READ,
    UNITS,
    UNKNOWN,
    Acquire,
    ClaimedResource,
    FeedEnd,
    FeedEvent,
    FeedGap,
    OnceCall,
    ProcessExit,
    Record,
    RegisterWrite,
    select,
)
from .verdict import Verdict, Violation, count_units, find_conflict, format_path, index_by_token


class _ClaimIndex:
    """Maps events to client requests. An event names only one path, and its token may never have reached the client."""

    def __init__(self, history: list[Record]) -> None:
        acquires = select(history, Acquire)
        self._grants = index_by_token(acquires)
        self._weakest: dict[tuple[str, tuple[str, ...]], ClaimedResource] = {}
        for acquire in acquires:
            for resource in acquire.wanted:
                key = (acquire.client, resource.path)
                weakest = self._weakest.get(key, resource)
                self._weakest[key] = min(weakest, resource, key=lambda claimed: (claimed.mode != READ, claimed.count))

    def resources(self, event: FeedEvent) -> tuple[ClaimedResource, ...]:
        """Return an event's resources. For an unknown token, assume the holder's least restrictive claim."""
        if event.token in self._grants:
            return self._grants[event.token].wanted
        weakest = self._weakest.get((event.holder, event.path))
        return () if weakest is None else (weakest,)

    def granted_at(self, token: int) -> float:
        """Return when the client learned of a grant, or 0 if it never did."""
        return self._grants[token].returned if token in self._grants else 0.0


class _Absences:
    """The times when the service may have skipped a client as unresponsive, which show as gaps in its probes."""

    def __init__(self, history: list[Record]) -> None:
        probes: dict[str, list[Acquire]] = defaultdict(list)
        for _, grant in sorted(index_by_token(select(history, Acquire)).items()):
            if is_probe(grant.wanted[0].path):
                probes[grant.client].append(grant)
        grace_s = limits.ABSENCE_GRACE_MS / 1000
        self._token_ranges = {
            client: [(a.token, b.token) for a, b in pairwise(own) if b.returned - a.called >= grace_s]
            for client, own in probes.items()
        }
        for acquire in select(history, Acquire):  # a client can be paused before its first probe has ended
            if (own := probes.get(acquire.client)) and own[0].returned - acquire.called >= grace_s:
                self._token_ranges[acquire.client].append((0, own[0].token))

    def may_include(self, client: str, token: int) -> bool:
        """Return whether the client may have been absent when `token` was granted."""
        ranges = self._token_ranges.get(client, ())
        return client.startswith(KILLED_PREFIXES) or any(first < token < last for first, last in ranges)


def check_mutual_exclusion(history: list[Record]) -> Verdict:
    """Check that no lease is granted while a conflicting one is held. Relies on event order alone, not on clocks."""
    index = _ClaimIndex(history)
    violations: list[Violation] = []
    checked = 0
    for segment in _gapless_segments(history):
        held: dict[int, tuple[ClaimedResource, ...]] = {}
        for event in segment:
            if event.event in GRANT_END_KINDS:
                held.pop(event.token, None)
            resources = index.resources(event)
            if event.event != "granted" or not resources:
                continue
            checked += 1
            at = index.granted_at(event.token)
            for token, other in held.items():
                if conflict := find_conflict(resources, other):
                    message = (
                        f"{format_path(conflict.path)} was granted (token {event.token}) while held by token {token}"
                    )
                    violations.append(Violation(at, message))
            held[event.token] = resources
            for resource in resources:
                if resource.mode == UNITS and count_units(resource.path, held.values()) > resource.limit:
                    path = format_path(resource.path)
                    message = f"granting token {event.token} exceeded the limit of {resource.limit} on {path}"
                    violations.append(Violation(at, message))
    return Verdict("one holder, by the tokens that were granted", checked, tuple(violations))


def check_fairness(history: list[Record]) -> Verdict:
    """Check that no claim overtakes a competing claim that was queued earlier, unless its client was absent."""
    index, absences = _ClaimIndex(history), _Absences(history)
    violations: list[Violation] = []
    checked = 0
    for segment in _gapless_segments(history):
        resources = {event.claim: index.resources(event) for event in segment if event.event in {"queued", "granted"}}
        holders = {event.claim: event.holder for event in segment if event.event == "queued"}
        queue: dict[int, tuple[ClaimedResource, ...]] = {}
        for event in segment:
            if event.event in CLAIM_END_KINDS:
                queue.pop(event.claim, None)
            elif event.event == "queued":
                queue[event.claim] = resources[event.claim]
            elif event.event == "granted":
                checked += 1
                for waiter, other in queue.items():
                    # Compare claim IDs, which follow log order, because the "queued" event may have been missed.
                    if (
                        waiter < event.claim
                        and _are_competing(resources[event.claim], other)
                        and not absences.may_include(holders[waiter], event.token)
                    ):
                        path = format_path(event.path)
                        message = f"claim {event.claim} of {event.holder} overtook claim {waiter} for {path}"
                        violations.append(Violation(index.granted_at(event.token), message))
                queue.pop(event.claim, None)
    return Verdict("first come, first served", checked, tuple(violations))


def _are_competing(first: tuple[ClaimedResource, ...], second: tuple[ClaimedResource, ...]) -> bool:
    semaphores = {resource.path for resource in first if resource.mode == UNITS}
    share_semaphore = any(resource.mode == UNITS and resource.path in semaphores for resource in second)
    return share_semaphore or find_conflict(first, second) is not None


def check_at_most_once(history: list[Record]) -> Verdict:
    """Check that no request takes effect twice, which would show up as more grants or writes than requests."""
    acquires, puts = select(history, Acquire), select(history, RegisterWrite)
    events = [event for segment in _gapless_segments(history) for event in segment]
    grants = Counter(event.token for event in events if event.event == "granted")
    violations = [
        Violation(0.0, f"token {token} was granted {count} times") for token, count in grants.items() if count > 1
    ]
    violations += _find_unexplained_grants(events, acquires, select(history, OnceCall))
    writes = Counter(format_path(event.path) for event in events if event.event == "written")
    requests = Counter(put.name for put in puts if put.outcome in {OK, UNKNOWN})
    violations += [
        Violation(0.0, f"register {name} was written more often ({count}) than requested ({requests[name]})")
        for name, count in writes.items()
        if count > requests[name]
    ]
    return Verdict("each request takes effect once", len(acquires) + len(puts), tuple(dict.fromkeys(violations)))


def _find_unexplained_grants(
    events: list[FeedEvent], acquires: list[Acquire], calls: list[OnceCall]
) -> Iterator[Violation]:
    """Find grants that no client learned of and that no request accounts for.

    A request can cause grants that its response does not mention: one if the request failed, plus one for each retry
    after a grant expired before the client learned of it.
    """
    known_tokens = index_by_token(acquires)
    allowance: Counter[tuple[str, tuple[str, ...]]] = Counter()
    for acquire in acquires:
        count = int((acquire.returned - acquire.called) / acquire.ttl) + (acquire.outcome != OK)
        allowance.update({(acquire.client, to_pool(resource.path)): count for resource in acquire.wanted})
    for call in calls:  # `once` never reveals its token
        may_have_held = call.ran_at > 0 or call.outcome != OK
        allowance[call.client, call.path] += int((call.returned - call.called) / call.ttl) + may_have_held
    unreported_grants = Counter(
        (event.holder, to_pool(event.path))
        for event in events
        if event.event == "granted" and event.token not in known_tokens
    )
    for (client, path), excess in (unreported_grants - allowance).items():
        yield Violation(0.0, f"{client} was granted {format_path(path)} more often than requested ({excess} extra)")


def check_completeness(history: list[Record]) -> Verdict:
    """Check that all observers receive the same events, once and in order, except in reported gaps.

    An observer that fell far behind may also lack renewals, which are not archived.
    """
    events_by_observer: dict[str, list[FeedEvent]] = {
        record.process: [] for record in select(history, ProcessExit) if record.process.startswith(OBSERVER_PREFIX)
    }
    events_by_observer |= _group_by_observer(history)
    gaps: dict[str, list[FeedGap]] = defaultdict(list)
    for gap in select(history, FeedGap):
        gaps[gap.observer].append(gap)
    violations: list[Violation] = []
    by_revision: dict[int, FeedEvent] = {}
    for observer, events in events_by_observer.items():
        previous = 0
        for event in events:
            if event.revision <= previous:
                violations.append(Violation(0.0, f"{observer} received revision {event.revision} after {previous}"))
            previous = event.revision
            first = by_revision.setdefault(event.revision, event)
            if _payload(first) != _payload(event):
                message = f"{observer} and {first.observer} received different events for revision {event.revision}"
                violations.append(Violation(0.0, message))
    latest = max(by_revision, default=0)
    archived_upto = latest - limits.EVENTS_RETAINED
    final = next((end.revision for end in select(history, FeedEnd)), latest)
    for observer, events in events_by_observer.items():
        received = {event.revision for event in events}
        # Marks and leases still expire after the final revision, when one observer may have stopped before another.
        due_upto = max(received | {final})
        violations += [
            Violation(0.0, f"{observer} never received revision {revision} ({by_revision[revision].event})")
            for revision in by_revision.keys() - received
            if revision <= due_upto
            and not any(gap.first <= revision <= gap.last for gap in gaps[observer])
            and not (by_revision[revision].event == "renewed" and revision <= archived_upto)
        ]
    if any(not gaps[observer] for observer in events_by_observer):
        violations += _find_unpublished(history, by_revision)
    return Verdict("the event feed is complete", sum(map(len, events_by_observer.values())), tuple(violations))


def _find_unpublished(history: list[Record], by_revision: dict[int, FeedEvent]) -> Iterator[Violation]:
    """Find successful requests for which no observer received an event."""
    tokens = {event.token for event in by_revision.values() if event.event == "granted"}
    for acquire in select(history, Acquire):
        if acquire.token and acquire.token not in tokens and not is_probe(acquire.wanted[0].path):
            message = f"no observer received the grant of token {acquire.token} to {acquire.client}"
            yield Violation(acquire.returned, message)
    for put in select(history, RegisterWrite):
        if put.outcome == OK and put.version not in by_revision:
            yield Violation(put.returned, f"no observer received revision {put.version}, a write to {put.name}")


def _payload(event: FeedEvent) -> tuple[object, ...]:
    return event.event, event.path, event.token, event.claim, event.holder


def _group_by_observer(history: list[Record]) -> dict[str, list[FeedEvent]]:
    groups: dict[str, list[FeedEvent]] = defaultdict(list)
    for event in select(history, FeedEvent):
        groups[event.observer].append(event)
    return groups


def _gapless_segments(history: list[Record]) -> list[list[FeedEvent]]:
    """Take the observer that received the most events, and split its events into segments at each gap."""
    events_by_observer = _group_by_observer(history)
    if not events_by_observer:
        return []
    observer = max(events_by_observer, key=lambda name: len(events_by_observer[name]))
    gap_ends = sorted(gap.last for gap in select(history, FeedGap) if gap.observer == observer)
    segments: list[list[FeedEvent]] = [[] for _ in range(len(gap_ends) + 1)]
    for event in events_by_observer[observer]:
        segments[bisect_left(gap_ends, event.revision)].append(event)
    return segments
