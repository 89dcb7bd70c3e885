"""Checks of leases: which clients counted them as held, how long they lasted, and the order of their tokens."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Final

from ....client.states import Loss
from ..history import OK, UNITS, Acquire, Believed, Claimed, Lost, Record, Release, Renew, Told, of_kind
from .verdict import Verdict, Violation, by_token, conflict, shown

OPERATORS: Final = frozenset(loss.value for loss in (Loss.BROKEN, Loss.TAKEN_OVER, Loss.STOLEN, Loss.MAX_HOLD))
"""Losses on request. Such a lease may end early."""

DRIFT: Final = 0.002
SLACK_S: Final = 0.005
"""A client counts a lease as lost a little early, because of clock drift and rounding."""
ROUNDING_S: Final = 0.001
"""Nodes count whole milliseconds."""


def exclusion(history: list[Record]) -> Verdict:
    """Find conflicting leases that two clients counted as held at the same time, and semaphores above their limit."""
    acquires = by_token(of_kind(history, Acquire))
    spans = sorted((each for each in of_kind(history, Believed) if each.token in acquires), key=lambda each: each.since)
    found: list[Violation] = []
    active: list[Believed] = []
    for span in spans:
        active = [each for each in active if each.until > span.since]
        mine = acquires[span.token].wanted
        for other in active:
            both = other.token != span.token and conflict(mine, acquires[other.token].wanted)
            if both:
                text = f"{_holder(other)} and {_holder(span)} both held {shown(both[0].path)} at the same time"
                found.append(Violation(span.since, text))
        active.append(span)
        found += _too_many(span, {each.token: acquires[each.token].wanted for each in active})
    return Verdict("one holder, as the clients saw it", len(spans), tuple(found))


def _too_many(span: Believed, held: dict[int, tuple[Claimed, ...]]) -> Iterator[Violation]:
    for mine in held[span.token]:
        if mine.mode == UNITS:
            same = [
                each for wanted in held.values() for each in wanted if each.mode == UNITS and each.path == mine.path
            ]
            units = sum(each.count for each in same)
            if units > mine.limit:
                yield Violation(span.since, f"{units} units of {shown(mine.path)} were held, more than {mine.limit}")


def _holder(span: Believed) -> str:
    return f"{span.client} (token {span.token})"


def full_duration(history: list[Record]) -> Verdict:
    """Find leases that were lost, or granted to another client, before their deadline."""
    acquires = by_token(of_kind(history, Acquire))
    promised: dict[int, float] = {token: each.called + each.ttl for token, each in acquires.items()}
    extended: dict[int, list[Renew]] = defaultdict(list)
    for renew in of_kind(history, Renew):
        if renew.outcome == OK and renew.token in promised:
            extended[renew.token].append(renew)
            promised[renew.token] = max(promised[renew.token], renew.called + renew.ttl)
    released = {release.token: release.called for release in of_kind(history, Release)}
    taken = {lost.token: 0.0 for lost in of_kind(history, Lost) if lost.loss in OPERATORS}  # the client notices it late
    found = list(_lost_early(_losses(history, released), acquires, extended))
    found += _granted_early(acquires, promised, released | taken)
    return Verdict("a lease lasts as long as promised", len(acquires), tuple(found))


def _losses(history: list[Record], released: dict[int, float]) -> Iterator[Lost]:
    """Yield the losses that nobody asked for, whether the client noticed them before its release or by the answer."""
    noticed = set()
    for lost in of_kind(history, Lost):
        noticed.add(lost.token)
        if lost.loss not in OPERATORS and lost.noticed <= released.get(lost.token, lost.noticed):
            yield lost
    for release in of_kind(history, Release):
        if release.outcome == OK and not release.held and release.token not in noticed:
            yield Lost(release.client, release.token, "noticed at its release", release.returned)


def _lost_early(
    losses: Iterable[Lost], acquires: dict[int, Acquire], extended: dict[int, list[Renew]]
) -> Iterator[Violation]:
    for lost in losses:
        acquire = acquires.get(lost.token)
        if acquire is None:
            continue
        promises = [(acquire.called, acquire.ttl)]
        promises += [(each.called, each.ttl) for each in extended[lost.token] if each.returned <= lost.noticed]
        until = max(called + ttl * (1 - DRIFT) - SLACK_S for called, ttl in promises)
        if lost.noticed < until:
            text = f"{lost.client} lost token {lost.token} ({lost.loss}) {until - lost.noticed:.3f} s too early"
            yield Violation(lost.noticed, text)


def _granted_early(
    acquires: dict[int, Acquire], promised: dict[int, float], given_back: dict[int, float]
) -> Iterator[Violation]:
    active: list[Acquire] = []
    for acquire in sorted(acquires.values(), key=lambda each: each.returned):
        at = acquire.returned + ROUNDING_S
        active = [each for each in active if min(promised[each.token], given_back.get(each.token, at + 1)) > at]
        for earlier in active:
            both = earlier.token < acquire.token and conflict(earlier.wanted, acquire.wanted)
            if both:
                early = promised[earlier.token] - acquire.returned
                text = (
                    f"{shown(both[0].path)} was granted to {acquire.client} (token {acquire.token}) {early:.3f} s "
                    f"before the lease of {earlier.client} (token {earlier.token}) was over"
                )
                yield Violation(acquire.returned, text)
        active.append(acquire)


def growing_tokens(history: list[Record]) -> Verdict:
    """Find a grant whose token is not larger than that of an earlier grant.

    It was earlier if it was answered before the other was requested, or by the order of events.
    """
    granted = [each for each in of_kind(history, Acquire) if each.token]
    found: list[Violation] = []
    answered = sorted(granted, key=lambda each: each.returned)
    newest, place = None, 0
    for acquire in sorted(granted, key=lambda each: each.called):
        while answered[place].returned < acquire.called:
            newest = max(newest or answered[place], answered[place], key=lambda each: each.token)
            place += 1
        if newest is not None and newest.token >= acquire.token:
            text = f"{acquire.client} got token {acquire.token} after {newest.client} had got {newest.token}"
            found.append(Violation(acquire.returned, text))
    seen: dict[int, Acquire] = {}
    for acquire in answered:
        first = seen.setdefault(acquire.token, acquire)
        if first is not acquire:
            text = f"{first.client} and {acquire.client} both got token {acquire.token}"
            found.append(Violation(acquire.returned, text))
    events = sorted({each.revision: each.token for each in of_kind(history, Told) if each.event == "granted"}.items())
    found += [
        Violation(0.0, f"token {token} was granted after token {earlier}")
        for (_, earlier), (_, token) in pairwise(events)
        if token <= earlier
    ]
    return Verdict("tokens grow", len(granted), tuple(found))
