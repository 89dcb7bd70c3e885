"""Namespaces, the counterpart of YDB's coordination nodes.

An explicitly created namespace has its own config. Any other namespace exists implicitly while it is in use.

Labels such as P4 refer to docs/reference/guarantees.md.
"""

from ... import limits
from ...wire.commands import KEEP, AlterNamespace, CreateNamespace, NamespaceConfig
from ...wire.results import BAD_CONFIG, NAMESPACE_EXISTS, NO_SUCH_NAMESPACE, TOO_MANY, Done, Result
from ..context import Context, failed
from ..records import NamespaceRecord
from .table import Table

_DEFAULT_CONFIG = NamespaceConfig()


class Namespaces:
    """The explicitly created namespaces, and the number of claims and marks in every namespace."""

    def __init__(self, context: Context) -> None:
        self.table: Table[NamespaceRecord] = Table(context.size)
        self.claim_counts: dict[str, int] = {}
        self._context = context

    def is_created(self, name: str) -> bool:
        """Return whether a namespace was created explicitly."""
        return self.table.lookup(name) is not None

    def config(self, name: str) -> NamespaceConfig:
        record = self.table.by_key.get(name)
        return record.config if record is not None else _DEFAULT_CONFIG

    def adjust_claim_count(self, name: str, delta: int) -> None:
        count = self.claim_counts.get(name, 0) + delta
        if count:
            self.claim_counts[name] = count
        else:
            self.claim_counts.pop(name, None)

    def create(self, operation: CreateNamespace) -> Result:
        if self.is_created(operation.name):
            return failed(NAMESPACE_EXISTS, "namespace_exists", name=(operation.name,))
        if len(self.table) >= limits.NAMESPACES_MAX:
            return failed(TOO_MANY, "namespaces", limits.NAMESPACES_MAX)
        config = _merge_config(_DEFAULT_CONFIG, operation.config)
        self.table.put(operation.name, NamespaceRecord(self._context.next_record_number(), operation.name, config))
        self._context.emit("namespace_created", namespace=operation.name)
        return Done(changed=True)

    def alter(self, operation: AlterNamespace) -> Result:
        """Update a namespace's config. Existing leases keep the deadlines that they were promised (P4)."""
        record = self.table.lookup(operation.name)
        if record is None:
            return failed(NO_SUCH_NAMESPACE, "namespace_not_created", name=(operation.name,))
        config = _merge_config(record.config, operation.config)
        if 0 < config.ttl_max_ms < config.default_ttl_ms:
            return failed(BAD_CONFIG, "default_ttl")
        if config == record.config:
            return Done(changed=False)
        record.config = config
        self.table.put(operation.name, record)
        self._context.emit("namespace_altered", namespace=operation.name)
        return Done(changed=True)

    def drop(self, name: str) -> None:
        """Remove a namespace. The caller must have emptied it."""
        if self.is_created(name):
            self.table.drop(name)
        self._context.emit("namespace_dropped", namespace=name)


def _merge_config(config: NamespaceConfig, update: NamespaceConfig) -> NamespaceConfig:
    def merge(old: int, new: int) -> int:
        return old if new == KEEP else new

    return NamespaceConfig(
        default_ttl_ms=merge(config.default_ttl_ms, update.default_ttl_ms),
        ttl_max_ms=merge(config.ttl_max_ms, update.ttl_max_ms),
        session_grace_ms=merge(config.session_grace_ms, update.session_grace_ms),
        lock_delay_ms=merge(config.lock_delay_ms, update.lock_delay_ms),
        claims_max=merge(config.claims_max, update.claims_max),
    )
