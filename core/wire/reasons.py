"""The English text of a refusal, or of why a claim ended, made from its codes and facts.

The replicated state holds only codes, since texts would differ between releases and versions of Python. But version 1
of the state holds these very texts, and clients of the first release read causes from them, so they must not change.
"""

from typing import Final

from . import causes
from .events import Event
from .resources import shown
from .results import (
    FAILURES,
    FREE,
    HELD_LONG,
    OVERDUE,
    TAKEN_OVER,
    ClaimStatus,
    Declined,
    Denied,
    Facts,
    Failed,
    Lapsed,
)
from .validation import in_seconds

Told = Failed | Declined | Denied | ClaimStatus | Lapsed | Event

ENDS: Final = {
    causes.HELD_TOO_LONG: HELD_LONG,
    causes.UNPINNED: OVERDUE,
    causes.SESSION_EXPIRED: "its session expired",
    causes.SESSION_ENDED: "an operator ended its session",
    causes.TAKEN_OVER: TAKEN_OVER,
    causes.RESTORED: "the cluster was restored from a backup, and leases of the old one may still be held",
    causes.NAMESPACE_DROPPED: "its namespace was dropped",
    causes.SEMAPHORE_DELETED: "the semaphore was deleted",
    causes.FREE: FREE,
    causes.HELD: "it is held",
}
"""Why a claim ended, where the cause needs more than its own word ("expired" does not)."""

SENTENCES: Final = {
    "state_bytes": "the state takes {a} bytes and more: nothing can be added",
    "state_full": "the state has reached its limit of {a} bytes: nothing can be added until something is erased, "
    "for example with `lessor register erase --force` or `lessor namespace drop --force`",
    "answers": "{a} answers of this session, {b} bytes, are not acknowledged: "
    "that is too much, or was when this was refused",
    "sessions": "{a} sessions are open: no more are allowed",
    "claims": "there are {a} claims: no more are allowed",
    "claims_in_namespace": "there are {a} claims in namespace {name}: no more may be",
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
    "holder": "{name} does not hold it",
    "held": "it is held",
    "version": "the register has version {a}",
    "key_names": "there are rules for {a} names: no more are allowed",
    "key_rules": "a name can have {a} keys and {b} rights",
    "sessions_of_key": "{name} has as many sessions as its quota allows: {a}",
    "claims_of_key": "{name} has as many claims as its quota allows: {a}",
    "bytes_of_key": "{name} has stored {b} bytes, and {c} more would exceed its quota of {a}: "
    "erase registers, or raise the quota with `lessor keys allow --bytes`",
    "needs_see": "the key of this client may not see {name}",
    "needs_hold": "the key of this client may not hold {name}",
    "needs_manage": "the key of this client may not manage {name}",
    "needs_operate": "the key of this client may not operate the cluster",
}
"""The sentence for each value of `Facts.about`. `{b_s}` is the second number as a duration."""


def in_words(told: Told) -> str:
    """Return in English why something was refused or how a claim ended, "" if there is nothing to say.

    A text that came with it, as from a node of the first release, is returned unchanged.
    """
    match told:
        case Failed(code, detail, facts):
            return detail or _sentence(facts) or FAILURES.get(code, code)
        case Declined(_, _, reason, facts):
            return reason or _sentence(facts)
        case Denied(holder, why=why):
            return why or ("" if holder else _what_blocks(told))
        case Event(kind=kind, cause=cause, why=why):
            return why or ("" if cause == kind else ENDS.get(cause, cause))
        case ClaimStatus(by=by) if by:
            return f"{ENDS[causes.TAKEN_OVER]} by session {by}"
        case _:
            return how_it_ended(told.cause, told.why)


def how_it_ended(cause: str, why: str) -> str:
    """Return in English how a claim ended. `why` is the reason that a person gave."""
    return why or ENDS.get(cause, cause)


def _sentence(facts: tuple[Facts, ...]) -> str:
    if not facts:
        return ""
    (one,) = facts
    parts = {"name": shown(one.name)}
    for letter, number in zip("abcd", one.numbers, strict=False):
        parts |= {letter: str(number), f"{letter}_s": in_seconds(number)}
    sentence = SENTENCES.get(one.about) or FAILURES.get(one.about, one.about)
    try:
        return sentence.format_map(parts)
    except KeyError:  # a newer service may send other facts
        return one.about


def _what_blocks(denied: Denied) -> str:
    places = " and ".join([_place(denied.namespace, path) for path in denied.paths])
    if not denied.lapsed:
        return f"something below {places} is held or waited for" if places else ""
    (lapsed,) = denied.lapsed
    if lapsed.cause == causes.RESTORED:
        return f"{places} stays closed for a while: {in_words(lapsed)}"
    ended = f"a lease of {shown((lapsed.holder,))} ended there, {in_words(lapsed)}"
    return f"{places} stays closed for a while: {ended}"


def _place(namespace: str, path: tuple[str, ...]) -> str:
    where = f"namespace {shown((namespace,))}"
    return f"{shown(path)} in {where}" if path else f"the whole {where}"
