"""Calls the function that lists the shards of a spread, and keeps the last valid list if it fails."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Final

from ....core.text import format_name
from ...clock import now_ms
from ...logs import log
from ...runtime import green
from ...sansio.spread.failing import HANG_MS
from ...sansio.spread.formats import NO_RETURN, Key, Paths
from ...sansio.spread.host import Failure, Item
from .failure_log import describe_failure, identify_failure
from .spread_options import collect_names, parse_items

REFRESH_S: Final = 5.0
"""How long after one call of the function the next one begins."""

SLOW_MS: Final = 15_000
"""How long a call may take without a warning."""

REPEAT_MS: Final = 60_000
"""How often a failure that has not changed is logged again."""


class ShardList:
    """Polls the list's function. `follow` has its own thread, so a call that blocks delays nothing else."""

    def __init__(
        self,
        function: Callable[[], object],
        paths: Paths,
        *,
        ended: green.Event,
        report: Callable[[Failure | None], None],
    ) -> None:
        """`report` is given each failure, and None once they are over."""
        self._report = report
        self._function = function
        self._paths = paths
        self._ended = ended
        self._label = format_name(paths.root)
        self._names: object = None  # the last valid list
        self._warn_at_ms: int | None = None  # while a call is in progress
        self._hangs_at_ms: int | None = None  # likewise, until that has been reported
        self._problem: int | str | None = None  # identifies the failure that was logged last
        self._logged_at_ms = 0

    def follow(
        self,
        on_change: Callable[[dict[Key, Item]], None],
        on_refusal: Callable[[Exception], None],
        around_call: Callable[[], AbstractContextManager[None]],
    ) -> None:
        """Pass on each new list until the spread has ended, or the error if the first list is invalid.

        Each list is also read and checked within `around_call`, since it may be a lazy query.
        """
        while not self._ended.is_set():
            self._warn_at_ms, self._hangs_at_ms = now_ms() + SLOW_MS, now_ms() + HANG_MS
            with around_call():
                refusal = self._refresh(on_change)
            if refusal is not None:
                on_refusal(refusal)
                return
            self._warn_at_ms = self._hangs_at_ms = None
            self._ended.wait(REFRESH_S)

    def warn_if_slow(self) -> None:
        """Call this regularly from another thread."""
        if (hangs_at_ms := self._hangs_at_ms) is not None and now_ms() >= hangs_at_ms:
            self._hangs_at_ms = None
            self._report(Failure(NO_RETURN))
            self._problem = self._problem or "slow"  # only now, so that a call that has just returned cannot miss it
        if (warn_at_ms := self._warn_at_ms) is not None and now_ms() >= warn_at_ms:
            self._problem = self._problem or "slow"
            self._warn_at_ms = now_ms() + REPEAT_MS
            message = "spread %s: the function that lists the shards has not returned, so %s; give it a timeout"
            log.warning(message, self._label, self._effect)

    @property
    def _effect(self) -> str:
        return "this replica has none yet" if self._names is None else "the last list stays"

    def _refresh(self, on_change: Callable[[dict[Key, Item]], None]) -> Exception | None:
        """Call the function once. Return the error if this is the first list, and it is invalid."""
        try:
            names = collect_names(self._function())
        except BaseException as error:  # noqa: BLE001 - even SystemExit would end only this thread, and in silence
            self._log_failure(error, with_traceback=True)
            return None
        try:
            self._update(names, on_change)
        except Exception as error:  # noqa: BLE001 - an item's own methods may raise anything
            if self._names is None:
                return error
            self._log_failure(error, with_traceback=False)
        return None

    def _update(self, names: object, on_change: Callable[[dict[Key, Item]], None]) -> None:
        if self._names is None or not isinstance(names, list) or names != self._names:
            on_change(parse_items(names, self._paths))
            self._names = names
        if self._problem is not None:
            self._problem = None
            self._report(None)
            log.warning("spread %s: the shards can be listed again", self._label)

    def _log_failure(self, error: BaseException, *, with_traceback: bool) -> None:
        self._report(Failure.from_error(error))
        text = describe_failure(error)
        problem = identify_failure(error) if with_traceback else text
        is_new = problem != self._problem
        if (is_new or now_ms() >= self._logged_at_ms + REPEAT_MS) and not self._ended.is_set():
            self._problem, self._logged_at_ms = problem, now_ms()
            message = "spread %s: cannot list the shards, so %s: %s"
            log.error(message, self._label, self._effect, text, exc_info=error if with_traceback and is_new else None)
