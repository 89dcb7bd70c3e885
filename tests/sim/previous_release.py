"""A member that runs the previous release, which supports every state version but the latest."""

from typing import Any

from lessor.core.effects import Effects
from lessor.core.paxos.proposer import Proposer
from lessor.core.wire import versions


class PreviousProposer(Proposer):
    """Announces, reports and proposes one version less.

    Its node can still apply the latest version. A real one would stop if it was downgraded just after its report.
    """

    def step(self, message: Any) -> Effects:
        constants = vars(versions)
        constants["LATEST"] -= 1
        try:
            return super().step(message)
        finally:
            constants["LATEST"] += 1
