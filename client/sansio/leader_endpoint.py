"""Which endpoint the leader is asked at: one of the client's own, if any of them is that node, else where it is named.

Nodes know each other by addresses that a client outside of their network may not reach, as in containers whose ports
are published. A redirect names such an address; the same node may answer at an endpoint that the client was given.
"""

from collections.abc import Callable, Sequence


class Targets:
    """What a client has learnt of where each node is. It holds no clock."""

    def __init__(self, own: Sequence[str]) -> None:
        """Start with the endpoints that the user gave."""
        self._own = tuple(own)
        self._known: dict[int, str] = {}
        self._wanted = 0
        self._sent_to = ""  # where it is looked for now
        self._others: set[str] = set()  # endpoints that are not the wanted node, or are silent

    def is_own(self, endpoint: str) -> bool:
        """Return whether the user gave this endpoint."""
        return endpoint in self._own

    def of_leader(
        self,
        leader: int,
        named: str,
        told_by: str,
        broken: Callable[[str], bool],
        silent: Callable[[str], bool] = lambda _: False,
    ) -> str:
        """Return where to ask next, since the node at `told_by` says that `leader` leads, and names its address.

        Endpoints that were silent come last: each costs a long wait, and another one only a round trip.
        """
        if named in self._own:
            self._wanted = 0
            return named
        if leader == self._wanted and told_by == self._sent_to != named and told_by not in self._own:
            self._sent_to = named  # another node has moved to the leader's address, and knows better
            return named
        if leader != self._wanted:
            self._wanted, self._others = leader, set()
        self._others.add(told_by)
        if self._known.get(leader) in self._others:
            del self._known[leader]
        places = [self._known[leader]] if leader in self._known else []
        places += [endpoint for endpoint in self._own if endpoint not in self._others and not broken(endpoint)]
        if not places:
            self._others.clear()  # if it is not there either, the own ones have their turn again
            places = [named]
        self._sent_to = min(places, key=silent)  # the first of equals
        return self._sent_to

    def silent(self, endpoint: str) -> None:
        """Learn that nothing comes from `endpoint`: while a leader is looked for, the others have their turn first."""
        self._others.add(endpoint)

    def answered(self, endpoint: str) -> None:
        """Learn that the node at `endpoint` leads.

        If the leader was looked for elsewhere, this is another node, which was elected meanwhile.
        """
        if self._wanted and endpoint == self._sent_to:
            self._known[self._wanted] = endpoint
        self._wanted = 0
