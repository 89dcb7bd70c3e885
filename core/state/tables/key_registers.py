"""The idempotency keys that `lessor web` 0.15.0 and earlier stored in registers.

Such a server reports a grant only once it has written that register. A key therefore gets one lease, even while servers
of both kinds run, if a claim looks at the registers first, and a register cannot be written for a key in the table.
"""

import re
from collections import OrderedDict
from collections.abc import Iterator
from typing import Final

from ... import limits
from ...bookkeeping import MARKER_PREFIX
from ...wire import versions
from ..context import Context
from ..records import RegisterRecord
from .claims import Claims
from .idempotency_keys import PREFIX_BYTES
from .table import Table

WEB_NAMESPACE, RECORD_PREFIX = "lessor-web", "idempotency"

_DATA: Final = re.compile(
    rb'\{"fingerprint": "(?P<fingerprint>[0-9a-f]{64})", "marker": \d+, '
    rb'"time": (?P<seconds>\d{1,12})(?:\.\d+)?, "token": (?P<token>\d{1,18})\}'
)


class KeyRegisters:
    def __init__(self, context: Context, table: Table[RegisterRecord], claims: Claims) -> None:
        self.by_age: OrderedDict[int, None] = OrderedDict()
        """Their numbers, in the order of their versions. Some may have been erased or overwritten."""
        self._context = context
        self._table = table
        self._claims = claims

    def find(self, namespace: str, key: bytes) -> Iterator[tuple[str, bytes, int]]:
        """Yield the register's namespace, the fingerprint and the token of each grant that is recorded for a key."""
        marker = MARKER_PREFIX, str(int.from_bytes(key[:PREFIX_BYTES]))
        for place in ((namespace, marker), (WEB_NAMESPACE, (RECORD_PREFIX, key.hex()))):
            if (fields := _parse(self._table.lookup(place))) and (token := int(fields["token"])):
                yield place[0], bytes.fromhex(fields["fingerprint"].decode()), token

    def is_superseded(self, namespace: str, path: tuple[str, ...]) -> bool:
        """Return whether this is the register for a key that is in the table of idempotency keys."""
        records = self._claims.keys.find_all(_to_key(namespace, path))
        return any(path[0] == RECORD_PREFIX or record.namespace == namespace for record in records)

    def on_written(self, record: RegisterRecord) -> None:
        if _to_key(record.namespace, record.path):
            self.by_age[record.number] = None
            self.by_age.move_to_end(record.number)

    def restore(self, records: list[RegisterRecord]) -> None:
        own = [record for record in records if _to_key(record.namespace, record.path)]
        self.by_age.update((record.number, None) for record in sorted(own, key=lambda record: record.version))

    def forget_old(self) -> None:
        """Erase the keys that are past their retention while the budget lasts, and renew those of held leases."""
        context = self._context
        while context.budget > 0 and self.by_age:
            record = self._table.record(number := next(iter(self.by_age)))
            if record is None or (fields := _parse(record)) is None:
                del self.by_age[number]  # this costs no budget, because a restored node may have no such entry (P1)
                continue
            # A time far ahead comes from a server with a wrong clock, and must not hold up the keys behind it.
            age_ms = abs(context.wall_ms - 1000 * int(fields["seconds"]))
            if age_ms <= limits.IDEMPOTENCY_RETENTION_MS + 1000 or context.header.version < versions.IDEMPOTENCY_KEYS:
                return
            context.budget -= 1
            place, is_held = (record.namespace, record.path), int(fields["token"]) in self._claims.by_token
            context.emit("written" if is_held else "erased", namespace=record.namespace, path=record.path)
            if is_held:
                start, end = fields.span("seconds")
                record.data = b"%b%d%b" % (record.data[:start], context.wall_ms // 1000, record.data[end:])
                record.version = context.header.revision
                self._table.put(place, record)
                self.by_age.move_to_end(number)
            else:
                self._table.drop(place)


def _parse(record: RegisterRecord | None) -> re.Match[bytes] | None:
    return None if record is None else _DATA.fullmatch(record.data)


def _to_key(namespace: str, path: tuple[str, ...]) -> bytes:
    """Return the start of the key that a path stands for, or b"" for any other path."""
    if len(path) != 2:
        return b""
    if path[0] == MARKER_PREFIX and re.fullmatch("[0-9]{1,39}", path[1]) and int(path[1]) < 256**PREFIX_BYTES:
        return int(path[1]).to_bytes(PREFIX_BYTES)
    is_shared = (namespace, path[0]) == (WEB_NAMESPACE, RECORD_PREFIX) and re.fullmatch("[0-9a-f]{64}", path[1])
    return bytes.fromhex(path[1]) if is_shared else b""
