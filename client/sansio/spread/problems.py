"""Reports what goes wrong in a replica. One cause can affect 10,000 shards, and last for hours."""

from collections.abc import Callable
from typing import Final

from ....core.text import format_name
from ..extensions.alarm import Alarm
from ..protocol import Protocol

GATHER_MS: Final = 250
"""How long a warning waits for other shards with the same problem."""

REPEAT_MS: Final = 30_000
"""The minimum interval between two warnings of the same kind."""

NAMES_MAX: Final = 10
"""How many shards a warning names. It counts the others."""

type Problem = tuple[str, str]
"""The kind of a problem, and its text."""


class Problems:
    """Merges and paces warnings. A `kind` is a constant, and the text is that of its latest occurrence."""

    def __init__(self, protocol: Protocol, warn: Callable[[str], None]) -> None:
        self._protocol = protocol
        self._warn = warn
        self._alarm = Alarm(protocol, self._report_due)
        self._pending: dict[str, tuple[str, dict[tuple[str, ...], None]]] = {}
        self._next_ms: dict[str, int] = {}

    def add(self, kind: str, text: str, shard: tuple[str, ...] | None = None) -> None:
        """Report a problem. If it concerns a shard, `text` continues the list of the affected ones."""
        if shard is None and self._protocol.now_ms < self._next_ms.get(kind, 0):
            return  # if it lasts, it will be added again, and otherwise a late warning would be false
        if kind not in self._pending:
            self._next_ms[kind] = max(self._next_ms.get(kind, 0), self._protocol.now_ms + GATHER_MS)
            self._alarm.set(self._next_ms[kind])
        _, shards = self._pending.get(kind, ("", {}))
        if shard is not None:
            shards[shard] = None
        self._pending[kind] = text, shards

    def discard(self, kinds: tuple[str, ...], shard: tuple[str, ...]) -> None:
        """Withdraw the warnings that have yet to be logged about a shard, because those problems are over."""
        for kind in kinds:
            if kind in self._pending:
                _, shards = self._pending[kind]
                shards.pop(shard, None)
                if not shards:
                    del self._pending[kind]

    def clear(self) -> None:
        self._pending.clear()

    def _report_due(self) -> None:
        now_ms = self._protocol.now_ms
        for kind in list(self._pending):
            if self._next_ms[kind] > now_ms:
                self._alarm.set(self._next_ms[kind])
                continue
            text, shards = self._pending.pop(kind)
            self._next_ms[kind] = now_ms + REPEAT_MS
            self._warn(f"{_format_shards(list(shards))}: {text}" if shards else text)


def _format_shards(shards: list[tuple[str, ...]]) -> str:
    names = ", ".join(map(format_name, shards[:NAMES_MAX]))
    others = f" and {len(shards) - NAMES_MAX} more" if len(shards) > NAMES_MAX else ""
    return f"shard{'s' * (len(shards) > 1)} {names}{others}"
