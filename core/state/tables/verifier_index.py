"""The sessions, or the leases, that a report of one client's death would end. See `deaths`."""

from ..containers.sorted_set import SortedSet


class VerifierIndex:
    """Record numbers by verifier, and then by the access key that owns them."""

    def __init__(self) -> None:
        self._numbers: dict[int, dict[str, SortedSet]] = {}

    def add(self, verifier: int, owner: str, number: int) -> None:
        if verifier:
            self._numbers.setdefault(verifier, {}).setdefault(owner, SortedSet()).update([number])

    def remove(self, verifier: int, owner: str, number: int) -> None:
        if verifier:
            (by_owner := self._numbers[verifier])[owner].discard(number)
            if not by_owner[owner]:
                del by_owner[owner]
            if not by_owner:
                del self._numbers[verifier]

    def find(self, verifier: int, owner: str) -> list[SortedSet]:
        """Return the numbers that belong to a restricted key, or all of them if `owner` is empty."""
        by_owner = self._numbers.get(verifier, {})
        return [by_owner[name] for name in sorted(by_owner) if owner in ("", name)]

    def has_others(self, verifier: int, owner: str) -> bool:
        return len(self.find(verifier, owner)) < len(self._numbers.get(verifier, ()))
