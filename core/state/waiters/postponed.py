"""The waiters that an entry had no budget to serve. This is the only module that changes `StateHeader.grant_from`.

The state does not list them. It records only the earliest, and the following entries scan all claims from there on.
"""

from collections.abc import Iterator
from itertools import filterfalse

from ...wire import versions
from ..context import Context
from ..records import ClaimRecord
from ..tables.claims import Claims


class Postponed:
    def __init__(self, context: Context, claims: Claims) -> None:
        self._context = context
        self._header = context.header
        self._claims = claims

    def add(self, claim: ClaimRecord) -> None:
        """Have the scan check this claim and all later ones."""
        self._header.grant_from = min(self._header.grant_from or claim.claim, claim.claim)

    def add_all(self) -> None:
        self._header.grant_from = 1

    def scan(self) -> Iterator[ClaimRecord]:
        """Yield the claims to check, while the budget lasts. If the caller stops, the next scan repeats that claim."""
        header, claims = self._header, self._claims
        # Absent waiters cost no budget, or their number would delay the others. They are reconsidered on their return.
        numbers = filterfalse(claims.passed_over.claims.__contains__, claims.numbers_after(header.grant_from - 1))
        for claim in filter(None, map(claims.by_number.get, numbers)):
            header.grant_from = claim.claim
            if self._context.budget <= 0:
                return
            yield claim
            if header.grant_from < claim.claim and header.version >= versions.RESCANS:
                return  # checking it has postponed an earlier claim, so the next entry goes back to that
        header.grant_from = 0
