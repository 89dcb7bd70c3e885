"""An acceptor on a simulated disk, with invariant checks."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Self

from lessor.core.effects import Effects, Send
from lessor.core.paxos.acceptor import Acceptor
from lessor.core.wire.messages import Accept, Accepted, Chosen, Fetched, Learn, Nack, Promise, Watermark

from ..sim.disk import Disk


def durable_state(acceptor: Acceptor) -> dict[str, Any]:
    """Return an acceptor's fields, apart from what it has measured of its links."""
    return {name: item for name, item in vars(acceptor).items() if name != "_pacers"}


def check_durable(acceptor: Acceptor, disk: Disk, sends: Iterable[Send]) -> None:
    """Fail if the acceptor's state or messages rely on anything that is not on disk (P2)."""
    rebuilt = disk.plain_acceptor(acceptor.node, acceptor.members, acceptor.applied_upto)
    assert durable_state(rebuilt) == durable_state(acceptor), "a restart would lead to a different state"
    for send in sends:
        match send.message:
            case Promise(ballot, _, _, votes, _, truncated_upto):
                assert disk.promised == ballot, "a promise that is not on disk"
                assert all(disk.votes[vote.slot] == vote for vote in votes), "a reported vote that is not on disk"
                assert disk.truncated_upto == truncated_upto
            case Accepted(ballot, _, slot):
                assert disk.promised == ballot, "an accepted ballot that is not on disk"
                assert slot <= disk.truncated_upto or disk.votes[slot].ballot == ballot, "an accept that is not on disk"
            case Nack(ballot, _, promised):
                assert disk.promised == promised > ballot, "a refusal for a promise that is not on disk"
            case Learn(vote):
                assert disk.votes[vote.slot] == vote, "a learned vote that is not on disk"
            case Chosen(vote):
                assert disk.votes[vote.slot].entry == vote.entry, "a chosen value that is not on disk"
            case Fetched(_, votes, _):
                assert all(disk.votes[vote.slot] == vote for vote in votes), "a value served that is not on disk"
            case Watermark(ballot, _):
                assert disk.promised >= ballot, "a watermark of a ballot that was not promised"
            case _:
                pass


@dataclass(slots=True)
class CheckedAcceptor:
    """An acceptor and its disk. Every step checks the invariants, and that a restart would rebuild the same state."""

    core: Acceptor
    disk: Disk

    @classmethod
    def from_disk(cls, disk: Disk, node: int = 2, members: tuple[int, ...] = (1, 2, 3), applied_upto: int = 0) -> Self:
        return cls(disk.plain_acceptor(node, members, applied_upto), disk)

    def step(self, message: Any) -> Effects:
        """Step the acceptor, commit its writes, and check the invariants."""
        promised, votes = self.core.promised, dict(self.core.votes)
        effects = self.core.step(message)
        self.disk.commit(effects.writes)
        assert self.core.promised >= promised, "the promise decreased"
        for slot, vote in self.core.votes.items():
            assert vote.ballot <= self.core.promised, "a vote above the promise: a lower ballot could replace it"
            if slot in votes:
                assert vote.ballot >= votes[slot].ballot, "a vote was replaced by one of a lower ballot"
            elif isinstance(message, Accept):
                assert vote.ballot >= promised, "accepted below the promise"
        check_durable(self.core, self.disk, effects.sends)
        return effects
