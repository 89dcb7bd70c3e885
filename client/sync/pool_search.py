# Generated from client/aio/pool_search.py by tools/make_blocking.py: edit that file, then run `make format`.
"""Finds a free name in a pool, for `lock_any` and `Workers`. No request takes more than one."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from ...core.wire.resources import Resource
from ...core.wire.results import Denied
from ..errors import expect
from ..sansio.records import AcquireResult, LeaseRecord
from ..shared.acquire_options import AcquireOptions
from ..shared.pool import Candidates, Pool
from ..shared.recipes import Deadline
from ..shared.waiting import Wait
from .lease import Lease
from .lease_client import LeaseClient
from .watch import Watch

SWEEP_INTERVAL_S: Final = 10.0
"""How often a waiter tries all names again. One can become free without an event, such as when a lock delay ends."""


class PoolSearch:
    """One caller's knowledge of which names may be free."""

    def __init__(self, client: LeaseClient, pool: Pool, options: AcquireOptions[Lease]) -> None:
        self.candidates = Candidates(pool)
        self.met_waiter = False  # a name was refused although nobody holds it, so a claim may be waiting for it
        self._client = client
        self._pool = pool
        self._options = options
        self._swept_at = time.monotonic()

    def try_next(
        self, count: int, wait: Wait, *, on_acquired: Callable[[Lease], object], any_of: bool = True
    ) -> Lease | None:
        """Take the first of the next candidates that is free. If `on_acquired` is interrupted, it is released."""
        if not (paths := self.candidates.peek(count if any_of else 1)):
            return None
        connection, options = self._client._connection, self._options  # noqa: SLF001 - package-private
        claim = self._client._make_claim(options)  # noqa: SLF001 - package-private
        claim = replace(claim, resources=tuple(map(Resource, paths)), wait_ms=0, chain=0, any_of=any_of)

        def to_lease(result: AcquireResult) -> Lease | None:
            if not isinstance(result, LeaseRecord):
                denied = expect(result, Denied)
                self.met_waiter |= not denied.token
                self.candidates.drop(paths)
                return None
            lease = Lease(connection, result, on_lost=options.on_lost, keeper=options.keeper)._traced()  # noqa: SLF001 - package-private
            on_acquired(lease)
            self.candidates.drop(paths[: paths.index(result.path) + 1])
            return lease

        return connection.acquire(claim, options.terms, convert=to_lease, wait=wait)

    def make_watch(self) -> Watch:
        """Return the watch for `follow`, which the caller must close. It costs nothing until then."""
        watch = self._client.watch(self._pool.parent, below=True)
        watch._state.is_wanted = self._pool.may_free_name  # noqa: SLF001 - package-private
        return watch

    def follow(self, watch: Watch, deadline: Deadline, sweep_interval_s: float = math.inf) -> None:
        """Wait until there may be new candidates. The first call only starts the watch, and a sweep to go with it."""
        state = watch._state  # noqa: SLF001 - package-private
        if not state.has_started:
            self._sweep()
            watch.__enter__()
            return
        sweep_at = self._swept_at + min(sweep_interval_s, SWEEP_INTERVAL_S)
        event = watch.next(deadline.remaining_at_most(max(0.0, sweep_at - time.monotonic())))
        while event is not None:  # the rest of the page may show that a freed name has been taken again
            self.candidates.handle_event(event)
            event = state.pop_event()
        if time.monotonic() >= sweep_at:
            self._sweep()

    def _sweep(self) -> None:
        self.candidates.add_all()
        self._swept_at = time.monotonic()
