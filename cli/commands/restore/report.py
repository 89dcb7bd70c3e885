"""Describes the state that a restore has produced."""

from dataclasses import asdict
from typing import Any

from ....client.access import KeyRule, to_key_rule
from ....core.state.machine import StateMachine
from ...output import format_duration, pluralize, printable
from ..keys import format_rights


def state_to_json(state: StateMachine, pause: float) -> dict[str, Any]:
    return {
        "cluster_id": state.header.cluster,
        "tokens_above": state.header.last_token,
        "marks": len(state.tables["marks"]),
        "closed_for": pause,
        "keys": [asdict(rule) for rule in _list_keys(state)],
    }


def print_state(state: StateMachine, pause: float) -> None:
    keys = _list_keys(state)
    counts = {kind: len(state.tables[kind]) for kind in ("namespaces", "semaphores", "registers", "pins")}
    counts["registers"] -= len(keys)  # key rules are stored as registers
    if marks := len(state.tables["marks"]):
        counts["marks"] = marks
    print(f"restored: {', '.join(pluralize(count, kind[:-1]) for kind, count in counts.items())}")
    _print_keys(keys)
    delay = f"no leases are granted for {format_duration(pause)} after startup; " if pause else ""
    print(f"{delay}tokens start above {state.header.last_token}")
    if holds_ms := [record.closed_until_ms - state.clock_ms for record in state.tombstones.records() if record.token]:
        print(
            f"the names of {pluralize(len(holds_ms), 'lease')} in the backup stay blocked for up to "
            f"{format_duration(max(holds_ms) / 1000)} after startup; `lessor doctor` says how to free them sooner"
        )


def _list_keys(state: StateMachine) -> list[KeyRule]:
    return [to_key_rule(state.access.key_info(name)) for name in sorted(state.access.rules)]


def _print_keys(keys: list[KeyRule]) -> None:
    if keys:
        print("keys and rights were restored; repeat any `lessor keys revoke` issued since the backup:")
    for rule in keys:
        print(f"  {printable(rule.name)} ({pluralize(len(rule.keys), 'key')}): {format_rights(rule)}")
