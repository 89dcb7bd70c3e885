"""An index of the unfinished sweeps, which tells whether a claim is about to be ended by one. See `backlog`."""

from collections.abc import Callable

from ...wire import causes
from ...wire.access import RULES_NAMESPACE
from ...wire.resources import Resource
from ..records import ClaimRecord, Sweep

Target = int | str | tuple[str, tuple[str, ...]]
"""A session number, a namespace, or the namespace and path of a semaphore or an access rule."""


def target_of(sweep: Sweep) -> Target:
    if sweep.session:
        return sweep.session
    return sweep.namespace if sweep.cause == causes.NAMESPACE_DROPPED else (sweep.namespace, sweep.path)


class Sweeps(dict[Target, Sweep]):
    """The unfinished sweeps, in the order in which they get their next turn."""

    def __init__(self, names_of: Callable[[ClaimRecord], tuple[Resource, ...]]) -> None:
        super().__init__()
        self._names_of = names_of

    def find_deletion(self, claim: ClaimRecord) -> Sweep | None:
        """Return the forced deletion that covers a claim, if any."""
        if self:
            resources = (
                () if claim.is_observer or claim.wants_permit else self._names_of(claim)
            )  # these use no semaphore
            targets: list[Target] = [(claim.namespace, item.path) for item in resources]
            for target in (*targets, claim.namespace):
                if (sweep := self.get(target)) is not None and claim.claim <= sweep.last_claim:
                    return sweep
        return None

    def is_under_review(self, claim: ClaimRecord) -> bool:
        """Return whether a revocation has yet to check that a waiting claim's key may still hold it."""
        sweep = self.get((RULES_NAMESPACE, (claim.owner,)))
        return sweep is not None and claim.claim <= sweep.last_claim and not claim.token and not claim.is_observer
