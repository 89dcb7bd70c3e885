"""The base of both connections, which pass requests from user code to the protocol and wait for the results.

A client that is garbage collected, with all its leases, releases what it holds. So does each client that is still open
when the interpreter ends (see `process_exit`). Both take a bounded time. For forks see `process`.
"""

import typing
from collections.abc import Callable
from typing import ClassVar, TypeVar

from ...core.wire.commands import FOREVER, Claim
from ..clock import now_ms
from ..errors import ClientClosed
from ..sansio.protocol import Protocol
from ..sansio.records import AcquireCallback, Terms
from ..sansio.requests import Callback
from .callbacks import Callbacks, run_callbacks
from .process import check_fork, lose_leases, register_fork_reset
from .process_exit import end_with_process
from .waiting import Wait

CLOSE_TIMEOUT_MS = 2_000
"""How long closing waits until the service has released what was held. After that, the end of the session releases
it."""

R_co = TypeVar("R_co", covariant=True)
H_co = TypeVar("H_co", covariant=True)


class Starter(typing.Protocol[R_co, H_co]):
    """Starts a request on the protocol, and returns a handle with which it can be abandoned."""

    def __call__(self, *, on_done: Callback[R_co], deadline_ms: int) -> H_co: ...


class SettableEvent(typing.Protocol):
    """A `threading.Event` or an `asyncio.Event`."""

    def set(self) -> None: ...


class BaseConnection:
    """Owns the protocol of one client."""

    awaits_callbacks: ClassVar[bool] = False
    """Whether a callback may be a coroutine function."""

    def __init__(self, *, make_protocol: Callable[[], Protocol], request_timeout_ms: int) -> None:
        self._protocol = make_protocol()
        self.request_timeout_ms = request_timeout_ms
        self._make_protocol = make_protocol
        self._closed = False
        end_with_process(self)
        # from the start: a fork may come while another thread makes the engine
        register_fork_reset(self, reset=lambda connection: connection.reset_after_fork())

    @property
    def protocol(self) -> Protocol:
        """The protocol of this process."""
        check_fork()
        return self._protocol

    def check_open(self) -> None:
        """Return if the client may still be used.

        Raises:
            ClientClosed: it was closed.
        """
        check_fork()
        if self._closed:
            raise ClientClosed("the client is closed")

    def can_wait(self) -> bool:
        """Return whether an answer may be waited for here."""
        return True

    def request_deadline_ms(self) -> int:
        """Return the deadline for a request that starts now. Only the protocol's thread may call this."""
        return self._protocol.now_ms + self.request_timeout_ms

    def _start_acquire(
        self, claim: Claim, terms: Terms, wait: Wait, *, on_done: AcquireCallback, deadline_ms: int
    ) -> Wait:
        """Start an acquire. The request's own deadline applies only to a claim that does not wait."""
        if claim.wait_ms:
            deadline_ms = self._protocol.now_ms + claim.wait_ms
        wait.begin(
            self._protocol, claim, terms, on_done=on_done, deadline_ms=None if claim.wait_ms == FOREVER else deadline_ms
        )
        return wait

    def do(self, step: Callable[[], object]) -> None:
        """Run a step that uses the protocol but needs no response."""
        self.protocol.now_ms = now_ms()
        step()

    def post(self, callbacks: Callbacks) -> bool:
        """Run user code where it cannot delay the client; False if that is impossible."""
        run_callbacks(callbacks)
        return True

    def make_event(self) -> SettableEvent:
        """Return an event for threads or for tasks."""
        raise NotImplementedError

    def begin_end(self) -> None:
        """Begin to end, as the interpreter does."""

    def wait_end(self, timeout_ms: int) -> None:
        """Wait for the end to be over, but no longer than this."""

    def reset_after_fork(self) -> None:
        """Start again in the child of a fork; leases that were held belong to the parent."""
        self._abandon_engine()
        lose_leases(self.protocol)
        self._protocol = self._make_protocol()

    def _abandon_engine(self) -> None:
        """Forget the engine of the parent without touching its sockets."""
