# Generated from client/aio/recipes/announcement.py by tools/make_blocking.py: edit that file, then run `make format`.
"""A party's member that joins again whenever its lease is lost."""

import logging
from contextlib import suppress
from dataclasses import replace
from functools import partial
from types import TracebackType
from typing import Self

from ....core.text import format_name
from ....core.wire.commands import FOREVER
from ...errors import ClientClosed, LessorError, LockMisused
from ...logs import log
from ...runtime.engine_log import log_from_engine
from ...sansio.extensions.standing_claim import StandingClaim
from ...sansio.records import LeaseRecord
from ...shared.acquire_options import AcquireOptions
from ...shared.notify import make_subscriber
from ...states import LeaseState, format_loss
from ..lease import Lease
from ..lease_client import LeaseClient
from .base import Recipe


class Announcement(Recipe):
    """Keeps a member in its party for as long as a `with` block runs. `Party.announce` creates it.

    A loss does not raise, and does not interrupt the block. A forked child never joins, and leaving the block there has
    no effect on its parent.
    """

    __module__ = "lessor.recipes"

    def __init__(self, client: LeaseClient, options: AcquireOptions[Lease]) -> None:
        self._client = client
        self._options = options
        self._entry: tuple[Lease, StandingClaim] | None = None  # the first lease also keeps its client alive

    def __repr__(self) -> str:
        return f"<Announcement in {format_name(self._options.resources[0].path)}>"

    def __enter__(self) -> Self:
        """Join the party. See `Client.acquire` for the exceptions.

        Raises:
            LockMisused: this object's block is already running.
        """
        if self._entry is not None:
            raise LockMisused("this announcement is already in use; call party.announce() for each block")
        client = self._client._ref().get()
        try:
            client._acquire(self._options, on_acquired=partial(self._keep, client))
        except BaseException:
            self._leave_in_background()
            raise
        else:
            return self

    def __exit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Leave the party. If the service does not respond within two seconds, that continues in the background."""
        try:
            if self._entry is not None and not self._entry[0]._is_inherited():
                lease, standing = self._entry
                with suppress(LessorError):  # the client is closed, which has ended the membership too
                    lease._connection.request(lambda on_done, **_: standing.stop(partial(on_done, None)))
        finally:
            self._leave_in_background()

    def _keep(self, client: LeaseClient, lease: Lease) -> None:
        connection = lease._connection
        member_log = _MemberLog(lease.path)
        standing = StandingClaim(
            connection.protocol,
            client._make_claim(replace(self._options, wait_ms=FOREVER, outlives_task=True)),
            subscribe=make_subscriber(connection, Lease),
            on_change=member_log.on_change,
            on_error=member_log.on_error,
        )
        self._entry = lease, standing
        connection.run_soon(partial(standing.start, lease._record))

    def _leave_in_background(self) -> None:
        if self._entry is not None:
            lease, standing = self._entry
            if not lease._is_inherited():
                lease._connection.run_soon(standing.stop)
            self._entry = None


class _MemberLog:
    """Logs once when a member is dropped, once for each kind of error while it is out, and once when it is back."""

    def __init__(self, party: tuple[str, ...]) -> None:
        self._party = format_name(party)
        self._is_dropped = False
        self._logged_error: type[LessorError] = ClientClosed

    def on_change(self, lease: LeaseRecord) -> None:
        if lease.state is LeaseState.LOST and not lease.is_loss_expected:
            self._is_dropped = True
            reason = format_loss(lease.loss, lease.reason)
            log_from_engine(log, logging.WARNING, "dropped from the party %s: %s; joining again", self._party, reason)
        elif self._is_dropped and not lease.has_ended:
            self._is_dropped, self._logged_error = False, ClientClosed
            log_from_engine(log, logging.WARNING, "back in the party %s", self._party)

    def on_error(self, error: LessorError) -> None:
        if type(error) not in (self._logged_error, ClientClosed):
            self._logged_error = type(error)
            log_from_engine(log, logging.WARNING, "cannot join the party %s: %s; still trying", self._party, str(error))
