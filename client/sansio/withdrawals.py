"""Withdraws the claims that were given up before their response arrived, by request number and many at once.

Such a claim is never sent again. One withdrawal is in flight at a time, however many calls have been given up.
"""

from collections.abc import Callable
from itertools import islice

from ...core import limits
from ...core.wire.commands import Withdraw
from ...core.wire.results import Done
from .calls import Call, ResultOrError
from .requests import RequestTable


class Withdrawals:
    """The unconfirmed withdrawals of the current session."""

    def __init__(self, requests: RequestTable) -> None:
        self._requests = requests
        self._pending: dict[Call, Callable[[], None]] = {}
        self._call: Call | None = None

    def list_calls(self) -> list[Call]:
        return list(self._pending)

    def add(self, call: Call, *, on_done: Callable[[], None]) -> None:
        """Stop sending a claim. Call `on_done` once it has been withdrawn, or its session has ended."""
        if self._requests.forget(call):
            self._pending[call] = on_done
            self._requests.unacknowledged.add(call.number)
            self._requests.timers.wake_by(self._requests.timers.now_ms)  # this turn's `flush` may be over

    def flush(self, *, later: bool = False) -> None:
        """Send the next withdrawal, unless one is in flight."""
        if not self._pending or self._call is not None:
            return
        calls = list(islice(self._pending, limits.REQUESTS_PER_WITHDRAWAL_MAX))

        def done(result: ResultOrError) -> None:
            if self._call is withdrawal:
                self._call = None
                if isinstance(result, Done):
                    self._complete(calls)
                self.flush(later=not isinstance(result, Done))

        self._call = withdrawal = Call(Withdraw(tuple([call.number for call in calls])), done)
        (self._requests.begin_later if later else self._requests.begin)(withdrawal)

    def clear(self) -> None:
        """Complete all withdrawals, because their session is over."""
        if self._call is not None:
            self._requests.forget(self._call)
        self._call = None
        self._complete(self.list_calls())

    def _complete(self, calls: list[Call]) -> None:
        self._requests.unacknowledged.difference_update([call.number for call in calls])
        for on_done in [self._pending.pop(call) for call in calls]:
            on_done()
