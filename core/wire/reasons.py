"""Turns codes and details into English text that explains why a request failed or a claim ended.

The replicated state stores only codes, because text could differ between releases and Python versions. State version 1,
however, stores exactly these strings, so they must never change.
"""

from collections.abc import Callable
from typing import Final

from . import causes
from .access import ALL_NAMESPACES
from .events import Event
from .resources import format_quoted_path
from .results import (
    FAILURE_MESSAGES,
    FREE_REASON,
    MAX_HOLD_REASON,
    TAKEN_OVER_REASON,
    UNPINNED_REASON,
    ClaimStatus,
    Declined,
    Denied,
    Details,
    Failed,
    Tombstone,
)
from .validation import format_seconds

_Outcome = Failed | Declined | Denied | ClaimStatus | Tombstone | Event
_PathFormat = Callable[[tuple[str, ...]], str]

CAUSE_MESSAGES: Final = {
    causes.HELD_TOO_LONG: MAX_HOLD_REASON,
    causes.NO_PROGRESS: "its work made no progress",
    causes.UNPINNED: UNPINNED_REASON,
    causes.SESSION_EXPIRED: "its session expired",
    causes.SESSION_ENDED: "an operator ended its session",
    causes.HOLDER_DIED: "its holder's process died",
    causes.TAKEN_OVER: TAKEN_OVER_REASON,
    causes.RESTORED: "the cluster was restored from a backup, and leases of the old one may still be held",
    causes.NAMESPACE_DROPPED: "its namespace was dropped",
    causes.SEMAPHORE_DELETED: "the semaphore was deleted",
    causes.RIGHT_REVOKED: "its key may no longer hold it",
    causes.ALREADY_MARKED: "it is already marked",
    causes.FREE: FREE_REASON,
    causes.HELD: "it is held",
}
"""Text for each cause, except those whose code is self-explanatory, such as "expired"."""

_HOW_TO_ALLOW: Final = "; an operator can grant the right with `lessor keys allow`"

_TEMPLATES: Final = {
    "state_bytes": "the state takes {a} bytes and more: nothing can be added",
    "state_full": "the state has reached its limit of {a} bytes: nothing can be added until something is erased, "
    "for example with `lessor register erase --force` or `lessor namespace drop --force`",
    "answers": "{a} answers of this session, {b} bytes, are not acknowledged: "
    "that is too much, or was when this was refused",
    "sessions": "{a} sessions are open: no more are allowed",
    "claims": "there are {a} claims: no more are allowed",
    "claims_in_namespace": "there are {a} claims in namespace {name}: no more may be",
    "marks": "there are {a} marks: no more are allowed; keep them for less time, or clear some with `lessor break`",
    "marks_in_namespace": "namespace {name} has reached its limit of {a} claims, and {b} of them are marks; "
    "keep marks for less time, or raise the limit",
    "marks_of_key": "{name} has as many claims as its quota allows: {a}, and {b} of them are marks; "
    "keep marks for less time, or raise the quota with `lessor keys allow --claims`",
    "pool_amended": "a claim that is waiting for a pool cannot be changed to a read claim",
    "marks_amended": "a claim that is to become a mark cannot be shared or made smaller",
    "semaphores": "there are {a} semaphores: no more are allowed",
    "registers": "there are {a} registers: no more are allowed",
    "namespaces": "there are {a} namespaces: no more are allowed",
    "pins": "{a} names are pinned: no more are allowed",
    "pins_of_name": "{a} entities pin this: no more are allowed",
    "attached": "the session was attached for the {a}. time meanwhile",
    "ttl_max": "the namespace allows a ttl up to {a_s}, not {b_s}",
    "no_namespace": "there is no namespace {name}",
    "namespace_not_created": "namespace {name} was not created",
    "namespace_exists": "namespace {name} exists",
    "namespace_used": "namespace {name} is in use: {a} claims, {b} records and {c} sessions of others",
    "default_ttl": "the default ttl would be longer than the maximum ttl",
    "no_semaphore": "there is no semaphore {name}",
    "semaphore_exists": "the semaphore {name} exists",
    "semaphore_used": "the semaphore {name} is held or waited for",
    "waited_for": "a claim waits for {a} units of the semaphore {name}",
    "claimed": "{name} is claimed without having been created",
    "limit": "the semaphore {name} has the limit {a}",
    "count": "a count of {a} is more than the limit {b}",
    "units": "the claim has {a} units and can have fewer, not {b}",
    "not_covered": "the grant of token {a} does not cover {name}",
    "token": "no grant of token {a} is held",
    "not_held": "the grant is not held",
    "taken_over": "the grant was taken over by session {a}",
    "holder": "{name} does not hold it",
    "held": "it is held",
    "version": "the register has version {a}",
    "key_names": "there are rules for {a} names: no more are allowed",
    "key_rules": "a name can have {a} keys and {b} rights",
    "sessions_of_key": "{name} has as many sessions as its quota allows: {a}; "
    "close unused clients, or raise the quota with `lessor keys allow --sessions`",
    "claims_of_key": "{name} has as many claims as its quota allows: {a}; "
    "release unused leases, or raise the quota with `lessor keys allow --claims`",
    "bytes_of_key": "{name} has stored {b} bytes, and {c} more would exceed its quota of {a}: "
    "erase registers, or raise the quota with `lessor keys allow --bytes`",
    "needs_see": "the key of this client may not see {location}" + _HOW_TO_ALLOW,
    "needs_hold": "the key of this client may not hold {location}" + _HOW_TO_ALLOW,
    "needs_manage": "the key of this client may not manage {location}" + _HOW_TO_ALLOW,
    "needs_operate": "the key of this client may not operate the cluster",
}
"""The template for each `Details.kind`. `{a}` to `{d}` are the numbers; `{b_s}` is the second one as a duration."""

HOW_TO_CLEAR_MARKS: Final = (
    "`lessor ls --all --marks` lists the marks, and "
    "`lessor break NAME --marks --below --reason TEXT --namespace NAMESPACE` clears them"
)

_MARK_TEMPLATES: Final = {
    ("marks", 3): "the cluster has reached its limit of {a} marks, with {b} permits of rate limits and {c} marks of "
    "`once` and jobs; keep them for less time",
    ("marks_in_namespace", 4): "namespace {name} has reached its limit of {a} claims, with {c} permits of rate limits "
    "and {d} marks of `once` and jobs; raise it with `lessor namespace alter NAMESPACE --claims-max N`, "
    "or keep them for less time",
    ("marks_of_key", 4): "{name} has as many claims as its quota allows: {a}, with {c} permits of rate limits and {d} "
    "marks of `once` and jobs; raise the quota with `lessor keys allow {name} --claims N`, "
    "or keep them for less time",
    ("bytes_of_key", 4): "{name} has stored {b} bytes, and {c} more would exceed its quota of {a}: the marks of rate "
    "limits, `once` and jobs take {d} of them; raise the quota with `lessor keys allow {name} --bytes N`, "
    "or store fewer marks or registers",
    ("state_full", 2): "the state has reached its limit of {a} bytes: the marks of rate limits, `once` and jobs take "
    "{b} of them; keep marks for less time, or erase other records with `lessor register erase --force` or "
    "`lessor namespace drop --force`",
}
"""By kind and count of numbers. Since state version 10, these refusals end with how much of the limit marks take."""


def _explains_marks(details: Details) -> bool:
    return (details.kind, len(details.numbers)) in _MARK_TEMPLATES


def format_reason(outcome: _Outcome, format_path: _PathFormat | None = None) -> str:
    """Return why a request failed or a claim ended, or "" if there is nothing to explain.

    Text that is already present, as in a record from state version 1, is returned unchanged. Paths are joined with
    slashes, as in the stored texts. A message for a user should pass `format_path`, so that they can be pasted back.
    """
    match outcome:
        case Failed(code, message, details):
            return (
                message
                or _format_details(details, format_path or format_quoted_path)
                or FAILURE_MESSAGES.get(code, code)
            )
        case Declined(_, _, reason, details):
            return reason or _format_details(details, format_path or format_quoted_path)
        case Denied(holder, reason=reason):
            return reason or ("" if holder else _format_blocker(outcome, format_path or format_quoted_path))
        case Event(kind=kind, cause=cause, why=reason):
            return reason or ("" if cause == kind else CAUSE_MESSAGES.get(cause, cause))
        case ClaimStatus(taken_over_by=session) if session:
            return f"{CAUSE_MESSAGES[causes.TAKEN_OVER]} by session {session}"
        case _:
            return format_cause(outcome.cause, outcome.reason)


def format_cause(cause: str, reason: str) -> str:
    """Return why a claim ended. A `reason` given by a user takes precedence over the cause."""
    return reason or CAUSE_MESSAGES.get(cause, cause)


def _format_details(optional_details: tuple[Details, ...], format_path: _PathFormat) -> str:
    if not optional_details:
        return ""
    (details,) = optional_details
    values = {"name": format_path(details.name)}
    if details.name:  # in a refusal, the first segment is the namespace
        values["location"] = _format_location(details.name[0], details.name[1:], format_path)
    for letter, number in zip("abcd", details.numbers, strict=False):
        values |= {letter: str(number), f"{letter}_s": format_seconds(number)}
    template = _TEMPLATES.get(details.kind) or FAILURE_MESSAGES.get(details.kind, details.kind)
    if _explains_marks(details):
        template = f"{_MARK_TEMPLATES[details.kind, len(details.numbers)]}; {HOW_TO_CLEAR_MARKS}"
    try:
        return template.format_map(values)
    except KeyError:  # a newer server may send different details
        return details.kind


def _format_blocker(denied: Denied, format_path: _PathFormat) -> str:
    locations = " and ".join([_format_location(denied.namespace, path, format_path) for path in denied.paths])
    if not denied.tombstones:
        return f"something below {locations} is held or waited for" if locations else ""
    (tombstone,) = denied.tombstones
    reason = format_reason(tombstone)
    if tombstone.cause != causes.RESTORED:
        reason = f"a lease of {format_quoted_path((tombstone.holder,))} ended there, {reason}"
    return f"{locations} stays closed for a while: {reason}"


def _format_location(namespace: str, path: tuple[str, ...], format_path: _PathFormat) -> str:
    if namespace == ALL_NAMESPACES:
        return f"{format_path(path)} in all namespaces" if path else "all namespaces"
    scope = f"namespace {format_quoted_path((namespace,))}"
    return f"{format_path(path)} in {scope}" if path else f"the whole {scope}"
