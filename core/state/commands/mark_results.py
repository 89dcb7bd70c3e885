"""The fingerprints and results that the marks of `once` keep for duplicates (P15 in docs/reference/guarantees.md).

A mark is set before its result is considered, so that nothing about a result can cause the work to be repeated. Only
`ReadResult` returns a result. It is a query, so no session caches its response.
"""

from dataclasses import dataclass

from ...wire.commands import Complete, CompleteLate
from ...wire.results import Completed, Failed
from ..context import Context
from ..quotas.reserves import RESULTS
from ..records import MarkRecord
from ..tables.marks.table import Marks
from ..tables.tombstones import Tombstones
from ..waiters.elapsed_marks import ElapsedMarks


@dataclass(eq=False, repr=False)
class MarkResults:
    _context: Context
    _marks: Marks
    _tombstones: Tombstones
    _elapsed_marks: ElapsedMarks

    def store(self, namespace: str, path: tuple[str, ...], operation: Complete | CompleteLate) -> Completed:
        """Fill in the mark that this operation has just set. The fingerprint fits in the space that its claim had."""
        mark = self._marks.find(namespace, path)
        assert mark is not None
        self._fill(mark, operation.fingerprint, b"")
        if operation.data:
            while (refusal := self._check_space(mark.owner, len(operation.data))) is not None:
                if not self._elapsed_marks.make_room(refusal):
                    return Completed((refusal,))
            self._fill(mark, operation.fingerprint, operation.data)
        return Completed(())

    def _check_space(self, owner: str, size: int) -> Failed | None:
        """Results have the lowest rank, so they leave the reserves to permits, marks and leases (P10)."""
        context = self._context
        self._tombstones.make_room(owner, size, RESULTS)
        return context.check_byte_quota(owner, size, reserve=False, rank=RESULTS) or context.check_state_size(RESULTS)

    def _fill(self, mark: MarkRecord, fingerprint: bytes, result: bytes) -> None:
        self._marks.usage.remove(mark, self._context.size)
        mark.fingerprint, mark.result = fingerprint, result
        self._marks.usage.add([mark], self._context.size)
