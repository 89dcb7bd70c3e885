"""Refuses a claim or a renewal that is invalid, or exceeds a limit on numbers. For limits on bytes, see `space`."""

from ... import limits
from ...wire.commands import ClaimAny, ClaimRequest, NamespaceConfig
from ...wire.resources import ALL_FREE, ALL_UNITS, COUNT
from ...wire.results import (
    COUNT_TOO_LARGE,
    LIMIT_DIFFERS,
    NO_SUCH_NAMESPACE,
    NO_SUCH_SEMAPHORE,
    NO_TTL,
    TOO_MANY,
    TTL_TOO_LONG,
    Failed,
)
from ..context import Context, failed
from ..quotas.reserves import rank_operation
from ..records import ClaimRecord
from ..tables.claims import Claims
from ..tables.namespaces import Namespaces
from ..tables.tombstones import Tombstones


class ClaimChecks:
    def __init__(self, context: Context, claims: Claims, namespaces: Namespaces, tombstones: Tombstones) -> None:
        self._context = context
        self._claims = claims
        self._marks = claims.marks
        self._namespaces = namespaces
        self._tombstones = tombstones

    def check_claim(self, operation: ClaimRequest, config: NamespaceConfig, strict: bool) -> Failed | None:  # noqa: FBT001
        """Return a refusal if the claim is invalid or exceeds a limit. Conflicts are not checked here."""
        namespace, context, tombstones = operation.namespace, self._context, self._tombstones
        if strict and not self._namespaces.is_created(namespace):
            return failed(NO_SUCH_NAMESPACE, "no_namespace", name=(namespace,))
        if config.ttl_max_ms and operation.ttl_ms > config.ttl_max_ms:
            return _ttl_too_long(operation.ttl_ms, config.ttl_max_ms)
        # Blocking tombstones cannot be evicted, so they count as claims to keep the state bounded (P10).
        blocking_count = tombstones.blocking_count if tombstones.blocking_by_namespace else 0
        if (count := len(self._claims.by_number) + blocking_count) >= limits.CLAIMS_MAX:
            waiting_for_permits = self._marks.usage.cluster.waiting
            if count >= context.limit_for(rank_operation(operation), limits.CLAIMS_MAX, [waiting_for_permits]):
                return failed(TOO_MANY, "claims", limits.CLAIMS_MAX)
        if (config.claims_max or context.owner) and (refusal := self._check_quotas(operation, config.claims_max)):
            return refusal
        for resource in operation.resources:
            if resource.mode != COUNT or (not isinstance(operation, ClaimAny) and operation.mark_ms):
                continue
            limit, is_persistent = self._claims.ensure_queues(namespace).capacity(resource.path)
            if not resource.limit and not is_persistent:
                return failed(NO_SUCH_SEMAPHORE, "no_semaphore", name=resource.path)
            if resource.limit and (is_persistent or limit not in (resource.limit, ALL_UNITS)):
                return failed(LIMIT_DIFFERS, "limit", limit, name=resource.path)
            if resource.count == ALL_FREE and context.supports_all_free:
                continue
            if resource.count > (resource.limit or limit):
                return failed(COUNT_TOO_LARGE, "count", resource.count, limit)
        return None

    def _check_quotas(self, operation: ClaimRequest, claims_max: int) -> Failed | None:
        """Check the namespace's and the key's limits on claims. Marks count too, and a refusal says how many."""
        namespace, context, owner = operation.namespace, self._context, self._context.owner
        added = len(operation.resources) if not isinstance(operation, ClaimAny) and operation.mark_ms else 1
        used = self._namespaces.claim_counts.get(namespace, 0) + self._tombstones.count_blocking_in(namespace)
        if 0 < claims_max < used + added:
            marks = self._marks.usage.in_namespace(namespace)
            if context.limit_for(rank_operation(operation), claims_max, marks.counts) < used + added:
                if not marks.marks:
                    return failed(TOO_MANY, "claims_in_namespace", claims_max, name=(namespace,))
                numbers = claims_max, marks.marks, *context.explain_count(marks)
                return failed(TOO_MANY, "marks_in_namespace", *numbers, name=(namespace,))
        if quota := context.quota.claims:
            marks = self._marks.usage.of_key(owner)
            used = self._claims.count_by_owner.get(owner, 0) + marks.marks + marks.reserved
            if (
                quota < used + added
                and context.limit_for(rank_operation(operation), quota, marks.counts) < used + added
            ):
                if not marks.marks:
                    return failed(TOO_MANY, "claims_of_key", quota, name=(owner,))
                return failed(
                    TOO_MANY, "marks_of_key", quota, marks.marks, *context.explain_count(marks), name=(owner,)
                )
        return None

    def check_renewal(self, claim: ClaimRecord, ttl_ms: int) -> Failed | None:
        """Return a refusal if the grant cannot be renewed with this TTL."""
        if claim.ttl_ms == 0:
            return failed(NO_TTL)
        ttl_max_ms = self._namespaces.config(claim.namespace).ttl_max_ms
        return _ttl_too_long(ttl_ms, ttl_max_ms) if ttl_max_ms and ttl_ms > ttl_max_ms else None


def _ttl_too_long(ttl_ms: int, ttl_max_ms: int) -> Failed:
    return failed(TTL_TOO_LONG, "ttl_max", ttl_max_ms, ttl_ms)
