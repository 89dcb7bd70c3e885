"""Describes the state that a restore has produced."""

from collections import Counter, defaultdict
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from typing import Any, Final

from ....client.access import KeyRule, to_key_rule
from ....core.endpoints import split_url
from ....core.errors import BadRequest
from ....core.state.machine import StateMachine
from ....core.text import quote_argument
from ....core.wire.access import RULES_NAMESPACE
from ...output import format_duration, pluralize, printable
from ..keys import format_rights

NAMESPACES_SHOWN: Final = 10


def state_to_json(state: StateMachine, pause: float) -> dict[str, Any]:
    return {
        "cluster_id": state.header.cluster,
        "tokens_above": state.header.last_token,
        "marks": len(state.tables["marks"]),
        "namespaces": _count_by_namespace(state),
        "closed_for": pause,
        "keys": [asdict(rule) for rule in _list_keys(state)],
    }


def print_state(state: StateMachine, pause: float, address: str) -> None:
    """`address` is where clients will find the restored service, without a namespace."""
    _print_namespaces(_count_by_namespace(state), address)
    _print_keys(_list_keys(state))
    delay = f"no leases are granted for {format_duration(pause)} after startup; " if pause else ""
    print(f"{delay}tokens start above {state.header.last_token}")
    if holds_ms := [record.closed_until_ms - state.clock_ms for record in state.tombstones.records() if record.token]:
        print(
            f"the names of {pluralize(len(holds_ms), 'lease')} in the backup stay blocked for up to "
            f"{format_duration(max(holds_ms) / 1000)} after startup; `lessor doctor` says how to free them sooner"
        )


def _count_by_namespace(state: StateMachine) -> dict[str, dict[str, int]]:
    """Count the records of each namespace that has any, or has been created. The fullest comes first."""
    counts = defaultdict(Counter[str], {record.name: Counter[str]() for record in state.tables["namespaces"].records()})
    for kind in ("marks", "semaphores", "registers", "pins"):
        for record in state.tables[kind].records():
            counts[record.namespace][kind] += 1
    counts.pop(RULES_NAMESPACE, None)  # no client uses it
    return {name: dict(counts[name]) for name in sorted(counts, key=lambda name: (-counts[name].total(), name))}


def _print_namespaces(namespaces: Mapping[str, Mapping[str, int]], address: str) -> None:
    """A client whose URL names another namespace would not see these marks, and would repeat finished work."""
    if not namespaces:
        print("restored: no marks, semaphores, registers or pins")
        return
    print(f"restored {pluralize(len(namespaces), 'namespace')}; a client sees only the one that it names:")
    for name in list(namespaces)[:NAMESPACES_SHOWN]:
        contents = ", ".join(pluralize(count, kind[:-1]) for kind, count in namespaces[name].items())
        print(f"  {printable(name)} ({contents or 'only its settings'}): {printable(_format_url(address, name))}")
    if (rest := len(namespaces) - NAMESPACES_SHOWN) > 0:
        print(f"  and {rest} more")


def _format_url(address: str, namespace: str) -> str:
    url = f"{address}/{namespace}"
    with suppress(BadRequest):
        if split_url(url)[1] == namespace:
            return url
    return f"{address}, with LESSOR_NAMESPACE={quote_argument(namespace)}"


def _list_keys(state: StateMachine) -> list[KeyRule]:
    return [to_key_rule(state.access.key_info(name)) for name in sorted(state.access.rules)]


def _print_keys(keys: list[KeyRule]) -> None:
    if keys:
        print("keys and rights were restored; repeat any `lessor keys revoke` issued since the backup:")
    for rule in keys:
        print(f"  {printable(rule.name)} ({pluralize(len(rule.keys), 'key')}): {format_rights(rule)}")
