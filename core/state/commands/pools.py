"""The commands that ask for any of several names. Once a claim is queued, `waiters.pools` takes over."""

from dataclasses import dataclass, replace

from ...wire.commands import Claim, ClaimAny
from ...wire.results import ClaimStatus, Denied, Picked, Result
from ..context import Context
from ..records import ClaimRecord
from ..tables.claims import Claims, deny_for_mark
from ..tables.namespaces import Namespaces
from ..tables.pools import choose_stand_ins
from ..tables.queues import Queues
from ..tables.sessions import Session
from ..waiters.scheduler import Scheduler
from .claim_checks import ClaimChecks
from .claims import ClaimCommands


@dataclass(eq=False, repr=False)
class PoolClaims:
    _context: Context
    _claims: Claims
    _checks: ClaimChecks
    _commands: ClaimCommands
    _scheduler: Scheduler
    _namespaces: Namespaces

    def claim(self, operation: ClaimAny, session: Session, *, strict: bool) -> Result:
        """Grant, queue or refuse a new claim."""
        claims, namespace, header = self._claims, operation.namespace, self._context.header
        config = self._namespaces.config(namespace)
        if (refusal := self._checks.check_claim(operation, config, strict)) is not None:
            return refusal
        claims.block_after_restore(namespace)
        queues, number = claims.ensure_queues(namespace), header.last_claim + 1
        pool = claims.pools.find(namespace, operation.resources)
        names = () if pool is not None and queues.first_in_pool(pool.number) < number else operation.resources
        unlocked = tuple([name for name in names if not queues.is_locked(name.path)])
        picked = self._scheduler.pools.pick(namespace, number, unlocked, operation.count)
        if not picked and not operation.wait_ms:
            claims.drop_queues_if_empty(namespace)
            return self._deny(operation, queues, number)
        claim = ClaimRecord(
            claim=number,
            namespace=namespace,
            resources=picked or choose_stand_ins(operation.resources, operation.count),
            holder=operation.holder,
            data=operation.data,
            session=session.record.session,
            detached=operation.detached,
            ttl_ms=operation.ttl_ms or config.default_ttl_ms,
            since_ms=header.clock_ms,
            token=0,
            ends_at_ms=0,
            max_hold_ms=operation.max_hold_ms,
            chain=operation.chain,
            owner=self._context.owner,
            picked=bool(picked),
        )
        if picked:
            header.last_claim = number
            claims.add(claim)
            self._scheduler.granter.grant(claim, waited=False)
            return claims.describe_grant(claim)
        claim.unconfirmed = 0 < operation.confirm_above_ms < claim.ttl_ms
        claim.pool = claims.pools.ensure(namespace, operation.resources).number
        result = self._scheduler.enqueue(claim, operation.wait_ms)
        claims.pools.adjust_waiters(claim, 0)  # after a deadlock, a new pool has none
        return result

    def _deny(self, operation: ClaimAny, queues: Queues, number: int) -> Denied:
        """Say what blocks the first name that is taken."""
        for name in operation.resources:
            if (mark := self._claims.marks.find(operation.namespace, name.path)) is not None:
                return deny_for_mark(mark)
            if not queues.is_ready(number, (name,)):
                return self._claims.deny(queues, operation.namespace, number, (name,))
        raise AssertionError("the gateway admits no count above the number of names")

    def claim_first_free(self, operation: Claim, session: Session, *, strict: bool) -> Result:
        """Grant the first free resource of an `any_of` claim. If there is none, refuse it as a claim for the first."""
        claims, namespace, number = self._claims, operation.namespace, self._context.header.last_claim + 1
        queues = claims.queues.get(namespace) or Queues()
        free = (
            index
            for index, resource in enumerate(operation.resources)
            if queues.is_ready(number, (resource,)) and claims.marks.find(namespace, resource.path) is None
        )
        index = next(free, 0)
        result = self._commands.claim(
            replace(operation, resources=(operation.resources[index],)), session, strict=strict
        )
        return Picked(index, result) if isinstance(result, ClaimStatus) else result
