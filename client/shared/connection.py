"""What the callers of both clients share: the protocol of one client, and whether it is still open.

A client that is garbage collected, with all its leases, releases what it holds. So does each client that is still open
when the interpreter ends (see `process_exit`). Both take a bounded time. For forks see `fork`.
"""

from collections.abc import Callable
from typing import Any, ClassVar, TypeVar

from ..clock import now_ms
from ..errors import ClientClosed
from ..sansio.protocol import Protocol
from .callbacks import Calls, run_calls
from .process import check_fork, lose_leases, start_anew_after_fork
from .process_exit import end_with_process

CLOSE_TIMEOUT_MS = 2_000
"""How long closing waits until the service has released what was held. After that, the end of the session releases
it."""

T = TypeVar("T")


class BaseCaller:
    """Sends requests for a client."""

    awaits_callbacks: ClassVar[bool] = False
    """Whether a callback may be a coroutine function."""

    def __init__(self, make_protocol: Callable[[], Protocol], request_timeout_ms: int) -> None:
        """Start without an engine."""
        self._protocol = make_protocol()
        self.request_timeout_ms = request_timeout_ms
        self._make_protocol = make_protocol
        self._closed = False
        end_with_process(self)
        # from the start: a fork may come while another thread makes the engine
        start_anew_after_fork(self, lambda caller: caller.start_anew())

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

    def do(self, step: Callable[[], T]) -> T:
        """Do something with the protocol that needs no answer."""
        self.protocol.now_ms = now_ms()
        return step()

    def post(self, calls: Calls) -> bool:
        """Run user code where it cannot delay the client; False if that is impossible."""
        run_calls(calls)
        return True

    def make_event(self) -> Any:
        """Return an event for threads or for tasks."""
        raise NotImplementedError

    def begin_end(self) -> None:
        """Begin to end, as the interpreter does."""

    def wait_end(self, timeout_ms: int) -> None:
        """Wait for the end to be over, but no longer than this."""

    def start_anew(self) -> None:
        """Start again in the child of a fork; leases that were held belong to the parent."""
        self._abandon_engine()
        lose_leases(self.protocol)
        self._protocol = self._make_protocol()

    def _abandon_engine(self) -> None:
        """Forget the engine of the parent without touching its sockets."""
