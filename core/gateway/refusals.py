"""Counts the requests that a leader refuses, by reason, and remembers which keys have reached a quota."""

import enum
from typing import Final

from .. import limits
from ..wire import results
from ..wire.results import DeadlockDetected, Declined, Failed


class Refusal(enum.StrEnum):
    """Why a request was refused. The values are labels of a metric, and docs/reference/metrics.md explains them."""

    NOT_ALLOWED = enum.auto()
    SESSIONS_QUOTA = enum.auto()
    CLAIMS_QUOTA = enum.auto()
    BYTES_QUOTA = enum.auto()
    REQUESTS_QUOTA = enum.auto()
    NAMESPACE_LIMIT = enum.auto()
    STATE_LIMIT = enum.auto()
    REPLY_LIMIT = enum.auto()
    SCAN_LIMIT = enum.auto()
    OVERLOADED = enum.auto()
    OUT_OF_TURN = enum.auto()
    STARTING = enum.auto()
    UPGRADE_PENDING = enum.auto()
    BAD_REQUEST = enum.auto()
    BAD_SESSION = enum.auto()
    DEADLOCK = enum.auto()
    PRECONDITION = enum.auto()


_QUOTAS: Final = {
    Refusal.SESSIONS_QUOTA: "sessions",
    Refusal.CLAIMS_QUOTA: "claims",
    Refusal.BYTES_QUOTA: "bytes",
    Refusal.REQUESTS_QUOTA: "requests",
}
"""The option of `lessor keys allow` that sets each quota."""

_BY_CODE: Final = {
    results.NOT_ALLOWED: Refusal.NOT_ALLOWED,
    results.TOO_MANY: Refusal.STATE_LIMIT,
    results.SESSION_EXPIRED: Refusal.BAD_SESSION,
    results.SESSION_STOLEN: Refusal.BAD_SESSION,
    results.WRONG_KEY: Refusal.BAD_SESSION,
    results.OUT_OF_SEQUENCE: Refusal.BAD_SESSION,
    results.STALE_NUMBER: Refusal.BAD_SESSION,
}

_BY_KIND: Final = {
    "sessions_of_key": Refusal.SESSIONS_QUOTA,
    "claims_of_key": Refusal.CLAIMS_QUOTA,
    "bytes_of_key": Refusal.BYTES_QUOTA,
    "claims_in_namespace": Refusal.NAMESPACE_LIMIT,
    "marks_of_key": Refusal.CLAIMS_QUOTA,
    "marks_in_namespace": Refusal.NAMESPACE_LIMIT,
    "answers": Refusal.REPLY_LIMIT,
    # A declined transaction has details, but no code.
    "registers": Refusal.STATE_LIMIT,
    "semaphores": Refusal.STATE_LIMIT,
    "pins": Refusal.STATE_LIMIT,
    "pins_of_name": Refusal.STATE_LIMIT,
}


class Refusals:
    """The refusals of one node. Other threads may read them."""

    def __init__(self) -> None:
        self.counts = dict.fromkeys(Refusal, 0)
        self._reached_ms: dict[tuple[str, str], int] = {}  # by key name and quota, oldest first; never mutated

    def add(self, reason: Refusal, key_name: str, now_ms: int) -> None:
        self.counts[reason] += 1
        if quota := _QUOTAS.get(reason):
            others = [item for item in self._reached_ms.items() if item[0] != (key_name, quota)]
            self._reached_ms = dict([*others, ((key_name, quota), now_ms)][-limits.QUOTAS_REPORTED_MAX :])

    def add_result(self, result: Failed | Declined | DeadlockDetected, key_name: str, now_ms: int) -> None:
        """Count a refusal by the state machine."""
        if isinstance(result, DeadlockDetected):
            reason = Refusal.DEADLOCK
        else:
            kind, code = result.details[0].kind if result.details else "", getattr(result, "code", "")
            reason = _BY_KIND.get(kind) or _BY_CODE.get(code, Refusal.PRECONDITION)
            if reason is Refusal.BYTES_QUOTA:  # the record may be charged to another key than the sender's
                (key_name,) = result.details[0].name
        self.add(reason, key_name, now_ms)

    def list_reached_quotas(self, now_ms: int) -> tuple[tuple[str, str], ...]:
        """Return the key name and the quota of each recent refusal for a quota."""
        since_ms = now_ms - limits.QUOTA_MEMORY_MS
        return tuple(sorted([item for item, at_ms in self._reached_ms.items() if at_ms > since_ms]))
