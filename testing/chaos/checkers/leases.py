"""Checks leases from the clients' point of view: mutual exclusion, duration and token order."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Final

from ....client.states import Loss
from ..config import KILLED_PREFIXES
from ..history import (
    OK,
    UNITS,
    Acquire,
    FeedEvent,
    HeldInterval,
    LeaseLoss,
    Record,
    Release,
    Renew,
    ReportedDeath,
    select,
)
from .verdict import Verdict, Violation, count_units, find_conflict, format_path, index_by_token

DELIBERATE_LOSSES: Final = frozenset(loss.value for loss in (Loss.BROKEN, Loss.TAKEN_OVER, Loss.STOLEN, Loss.MAX_HOLD))
"""Losses that were explicitly requested, and are therefore allowed to end a lease early."""

# A client considers its lease lost slightly early, to allow for clock drift and rounding.
DRIFT_RATE: Final = 0.002
MARGIN_S: Final = 0.005

NODE_CLOCK_RESOLUTION_S: Final = 0.001


def check_mutual_exclusion(history: list[Record]) -> Verdict:
    """Check that clients never consider conflicting leases held at the same time, or exceed a semaphore's limit."""
    claims = {token: acquire.wanted for token, acquire in index_by_token(select(history, Acquire)).items()}
    spans = sorted(
        (span for span in select(history, HeldInterval) if span.token in claims), key=lambda span: span.since
    )
    violations: list[Violation] = []
    active: list[HeldInterval] = []
    for span in spans:
        active = [other for other in active if other.until > span.since]
        for other in active:
            if other.token != span.token and (conflict := find_conflict(claims[span.token], claims[other.token])):
                holders = f"{other.client} (token {other.token}) and {span.client} (token {span.token})"
                message = f"{holders} both held {format_path(conflict.path)} at the same time"
                violations.append(Violation(span.since, message))
        active.append(span)
        held = [claims[token] for token in {other.token for other in active}]
        for resource in claims[span.token]:
            if resource.mode == UNITS and (units := count_units(resource.path, held)) > resource.limit:
                message = f"{units} units of {format_path(resource.path)} were held, but the limit is {resource.limit}"
                violations.append(Violation(span.since, message))
    return Verdict("one holder, as the clients saw it", len(spans), tuple(violations))


def check_lease_duration(history: list[Record]) -> Verdict:
    """Check that no lease is lost, or granted to another client, before its deadline."""
    acquires = index_by_token(select(history, Acquire))
    deadlines = {token: acquire.called + acquire.ttl for token, acquire in acquires.items()}
    renewals: dict[int, list[Renew]] = defaultdict(list)
    for renew in select(history, Renew):
        if renew.outcome == OK and renew.token in deadlines:
            renewals[renew.token].append(renew)
            deadlines[renew.token] = max(deadlines[renew.token], renew.called + renew.ttl)
    released_at = {release.token: release.called for release in select(history, Release)}
    # A client notices a deliberate loss only after the fact, so such a lease may have ended at any time.
    revoked_at = {lost.token: 0.0 for lost in select(history, LeaseLoss) if lost.loss in DELIBERATE_LOSSES}
    violations = list(_find_early_losses(_unexpected_losses(history, released_at), acquires, renewals))
    violations += _find_early_grants(acquires, deadlines, released_at | revoked_at)
    violations += _find_false_deaths(history, acquires)
    return Verdict("a lease lasts as long as promised", len(acquires), tuple(violations))


def _find_false_deaths(history: list[Record], acquires: dict[int, Acquire]) -> Iterator[Violation]:
    for death in dict.fromkeys(select(history, ReportedDeath)):
        if not death.holder.startswith(KILLED_PREFIXES):
            at = acquires[death.token].returned if death.token in acquires else 0.0
            yield Violation(at, f"{death.holder} was reported dead and lost token {death.token}, but was never killed")


def _unexpected_losses(history: list[Record], released_at: dict[int, float]) -> Iterator[LeaseLoss]:
    """Yield unrequested losses, whether the client noticed them before releasing or from the release response."""
    lost_tokens = set()
    for lost in select(history, LeaseLoss):
        lost_tokens.add(lost.token)
        if lost.loss not in DELIBERATE_LOSSES and lost.noticed <= released_at.get(lost.token, lost.noticed):
            yield lost
    for release in select(history, Release):
        if release.outcome == OK and not release.held and release.token not in lost_tokens:
            yield LeaseLoss(release.client, release.token, "noticed on release", release.returned)


def _find_early_losses(
    losses: Iterable[LeaseLoss], acquires: dict[int, Acquire], renewals: dict[int, list[Renew]]
) -> Iterator[Violation]:
    for lost in losses:
        acquire = acquires.get(lost.token)
        if acquire is None:
            continue
        terms = [(acquire.called, acquire.ttl)]
        terms += [(renew.called, renew.ttl) for renew in renewals[lost.token] if renew.returned <= lost.noticed]
        deadline = max(called + ttl * (1 - DRIFT_RATE) - MARGIN_S for called, ttl in terms)
        if lost.noticed < deadline:
            message = f"{lost.client} lost token {lost.token} ({lost.loss}) {deadline - lost.noticed:.3f} s too early"
            yield Violation(lost.noticed, message)


def _find_early_grants(
    acquires: dict[int, Acquire], deadlines: dict[int, float], ended_at: dict[int, float]
) -> Iterator[Violation]:
    active: list[Acquire] = []
    for acquire in sorted(acquires.values(), key=lambda acquire: acquire.returned):
        at = acquire.returned + NODE_CLOCK_RESOLUTION_S
        active = [other for other in active if min(deadlines[other.token], ended_at.get(other.token, at + 1)) > at]
        for earlier in active:
            if earlier.token < acquire.token and (conflict := find_conflict(earlier.wanted, acquire.wanted)):
                overlap = deadlines[earlier.token] - acquire.returned
                message = (
                    f"{format_path(conflict.path)} was granted to {acquire.client} (token {acquire.token}) "
                    f"{overlap:.3f} s before the lease held by {earlier.client} (token {earlier.token}) expired"
                )
                yield Violation(acquire.returned, message)
        active.append(acquire)


def check_token_order(history: list[Record]) -> Verdict:
    """Check that tokens are unique, and increase both in real-time order and in the order of the event feed."""
    grants = [acquire for acquire in select(history, Acquire) if acquire.token]
    violations: list[Violation] = []
    completed = sorted(grants, key=lambda grant: grant.returned)
    newest, index = None, 0
    for grant in sorted(grants, key=lambda grant: grant.called):
        while completed[index].returned < grant.called:
            newest = max(newest or completed[index], completed[index], key=lambda grant: grant.token)
            index += 1
        if newest is not None and newest.token >= grant.token:
            message = f"{grant.client} got token {grant.token} after {newest.client} had received {newest.token}"
            violations.append(Violation(grant.returned, message))
    first_by_token: dict[int, Acquire] = {}
    for grant in completed:
        first = first_by_token.setdefault(grant.token, grant)
        if first is not grant:
            message = f"{first.client} and {grant.client} both got token {grant.token}"
            violations.append(Violation(grant.returned, message))
    token_by_revision = {
        event.revision: event.token for event in select(history, FeedEvent) if event.event == "granted"
    }
    violations += [
        Violation(0.0, f"token {token} was granted after token {earlier}")
        for (_, earlier), (_, token) in pairwise(sorted(token_by_revision.items()))
        if token <= earlier
    ]
    return Verdict("tokens grow", len(grants), tuple(violations))
