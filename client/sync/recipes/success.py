# Generated from client/aio/recipes/success.py by tools/make_blocking.py: edit that file, then run `make format`.
"""`until_success`: decides whether the run of a job has succeeded, and then marks its period."""

from collections.abc import Sequence
from functools import partial

from ....core.text import format_name
from ...clock import read_wall_ms
from ...shared.decorators.functions import ensure_done
from ...shared.marks.periods import SUCCESS_DATA, Period
from ...shared.marks.success_mark import SuccessMark
from ...shared.marks.transactions import TransactionWatch
from ..lease import Lease
from ..lease_client import LeaseClient
from .markers import make_mark_claim


def run_to_success[R](call: partial[R], lease: Lease, transactions: TransactionWatch) -> R:
    """Call a job's function, and raise unless its work is done and committed."""
    try:
        with transactions:
            return ensure_done(call.func, call())
    except SystemExit as error:
        is_zero = error.code is None or (isinstance(error.code, int) and not error.code)
        if not is_zero or lease._is_inherited():  # a forked child does not end the run
            raise
        # It may be a signal handler's, and the exit code 0 would keep a scheduler from retrying.
        raise SystemExit(
            f"the job {format_name(lease.path)} was ended by SystemExit, so this run does not count; with "
            "until_success, return from the function when its work is done"
        ) from error


class MarkingSuccess:
    """Sends the mark of a run that has just succeeded, unless its lease is lost. The end of the block waits for it.

    The block, which records the outcome, thus cannot delay or prevent the mark. However the wait ends, the client goes
    on sending the mark, and postpones the lease's release until then.
    """

    def __init__(
        self,
        client: LeaseClient,
        lease: Lease,
        jobs: Sequence[tuple[str, ...]],
        period: Period,
        timeout: float,
        transactions: TransactionWatch | None = None,
    ) -> None:
        self._connection, self._lease, self._timeout = client._connection, lease, timeout
        self._latch = client._connection.make_latch()
        self._mark: SuccessMark | None = None
        # After a loss, the job may have returned early. And only a parent process knows how its own run ends.
        if not lease._is_inherited() and lease._prepare_release("the job ended")[0] is None:
            paths, duration_ms = list(map(period.to_path, jobs)), period.mark_ms(read_wall_ms())
            self._mark = SuccessMark(lease._raw_record, make_mark_claim(client, paths, duration_ms, SUCCESS_DATA))
            if transactions is not None:
                transactions.withdraw_if_lost(self._mark, client._connection.run_soon)

    def __enter__(self) -> None:
        if self._mark is not None:
            self._connection.run_soon(partial(self._mark.start, self._connection.protocol, on_done=self._latch.open))

    def __exit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        if self._mark is None:
            return
        try:
            if exc_type is None:  # waiting until the lease ends would report a loss for work that has finished
                self._latch.wait_open(min(self._timeout, self._lease.remaining() / 2 or self._timeout))
        finally:
            self._mark.stop_waiting()
