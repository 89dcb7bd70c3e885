"""Pins, as in Juju: while a path is pinned, no current or future lease on it expires.

An entity is the owner of a pin, identified by a name that the client chooses.
"""

from ... import limits
from ...wire.commands import Pin, Unpin
from ...wire.results import TOO_MANY, Done, Result
from ..context import Context, Key, failed
from ..records import ClaimRecord, PinRecord
from .table import Table


class Pins:
    """All pinned paths and the entities that have pinned them."""

    def __init__(self, context: Context) -> None:
        self.table: Table[PinRecord] = Table(context.size)
        self._context = context

    def is_pinned(self, claim: ClaimRecord) -> bool:
        """Return whether any of a claim's paths is pinned."""
        pins = self.table.by_key
        if pins:
            for resource in claim.resources:
                if (claim.namespace, resource.path) in pins:
                    return True
        return False

    def get_entities(self, namespace: str, path: tuple[str, ...]) -> tuple[str, ...]:
        """Return the entities that have pinned a path."""
        record = self.table.lookup((namespace, path))
        return record.entities if record is not None else ()

    def check_pin(self, operation: Pin, pending_on_path: int = 0, pending_total: int = 0) -> Result | None:
        """Return a refusal if the pin would exceed a limit. `pending_*` count earlier pins in the same transaction."""
        entities = self.get_entities(operation.namespace, operation.path)
        if operation.entity in entities:
            return None
        if len(entities) + pending_on_path >= limits.PINS_PER_NAME_MAX:
            return failed(TOO_MANY, "pins_of_name", limits.PINS_PER_NAME_MAX)
        if not entities and len(self.table) + pending_total >= limits.PINS_MAX:
            return failed(TOO_MANY, "pins", limits.PINS_MAX)
        return None

    def pin(self, operation: Pin) -> Result:
        """Pin a path on behalf of an entity. Pinning it again has no effect."""
        refusal = self.check_pin(operation)
        if refusal is not None:
            return refusal
        key: Key = (operation.namespace, operation.path)
        record = self.table.lookup(key) or PinRecord(self._context.next_record_number(), *key, ())
        if operation.entity in record.entities:
            return Done(changed=False)
        record.entities = (*record.entities, operation.entity)
        record.owner = self._context.data_owner
        self.table.put(key, record)
        self._context.emit("pinned", namespace=operation.namespace, path=operation.path, holder=operation.entity[:60])
        return Done(changed=True)

    def unpin(self, operation: Unpin) -> Done:
        """Remove an entity's pin. The path stays pinned as long as any other entity has a pin on it."""
        key: Key = (operation.namespace, operation.path)
        record = self.table.lookup(key)
        if record is None or operation.entity not in record.entities:
            return Done(changed=False)
        record.entities = tuple([entity for entity in record.entities if entity != operation.entity])
        if record.entities:
            self.table.put(key, record)
        else:
            self.table.drop(key)
        self._context.emit("unpinned", namespace=operation.namespace, path=operation.path, holder=operation.entity[:60])
        return Done(changed=True)
