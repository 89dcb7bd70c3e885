"""How a thread asks and waits: it hands its question over to the client's thread, which alone runs the protocol."""

import logging
import sys
import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, TypeVar

from ...core.wire.commands import FOREVER, Claim
from ...transport import native
from ...transport.internal_threads import in_own_thread
from ..errors import ClientClosed, LessorError, Unavailable
from ..sansio.protocol import Protocol, give_back
from ..sansio.records import LeaseRecord, Terms
from ..shared import green
from ..shared.callbacks import Calls, run_calls
from ..shared.connection import CLOSE_TIMEOUT_MS, BaseCaller
from ..shared.process import check_fork, finalize, leave_to_parent
from ..shared.process_exit import END_TIMEOUT_MS, end_at_exit
from ..shared.relay import Waiter
from ..shared.waiting import Wait
from .engine import Engine

T = TypeVar("T")
JOIN_S = 5.0
"""How long whoever closes a client waits for its thread, beyond the time that this has for ending the session."""

LOOK_S = 0.25 if sys.platform == "win32" else 5.0
"""How often whoever waits looks whether the client's thread is there: without memory, it could not tell of its end.

On Windows, Ctrl-C takes effect only between two waits for a lock."""

log = logging.getLogger("lessor.client.sync.caller")


class Outcome(Waiter):
    """What a caller waits for: set from the client's thread, or by whoever ends a watch."""

    __slots__ = ("value",)

    def __init__(self) -> None:
        """Start unset."""
        super().__init__()
        self.value: Any = None

    def set(self, value: Any) -> None:
        """Take the outcome, and wake the caller."""
        self.value = value
        self.open()

    def wait(self, engine: Engine) -> Any:
        """Return the outcome; raise it if it is an error."""
        while not self.wait_open(LOOK_S):
            if engine.gone:
                self.value = Unavailable("the client's thread has failed", indefinite=True)
                break
        self.awake = True
        if self.wake_next is not None:
            self.wake_next()
        if isinstance(self.value, BaseException):
            raise self.value
        return self.value


class Question(Outcome):
    """What a thread asks. The client's thread calls it: to begin, and again if nobody waits for the answer any more."""

    __slots__ = ("_abandon", "_begin", "_begun", "_is_begun", "given_up", "wake")

    def __init__(self, begin: Callable[[Callable[[Any], None]], Any], abandon: Callable[[Any], None] | None) -> None:
        """Ask nothing yet."""
        super().__init__()
        self._begin = begin
        self._abandon = abandon
        self._begun: Any = None
        self._is_begun = False
        self.given_up = False
        self.wake: Callable[[Waiter], None] = Waiter.open

    def set(self, value: Any) -> None:
        """Take the outcome, and have the caller woken."""
        self.value = value
        self.wake(self)

    def __call__(self) -> None:
        """Begin, unless it was given up before; abandon what was begun, if it is given up now."""
        try:
            if not self._is_begun and not self.given_up:
                self._is_begun = True
                self._begun = self._begin(self.set)
            if self._is_begun and self.given_up and self._abandon is not None:
                abandon, self._abandon = self._abandon, None
                abandon(self._begun)
        except Exception as error:  # noqa: BLE001 - it is told to whoever asks, and harms nobody else
            self.set(error)


class Caller(BaseCaller):
    """Asks on behalf of any thread. The engine is started with the first question."""

    def __init__(self, make_protocol: Callable[[], Protocol], request_timeout_ms: int) -> None:
        """Start without a thread or a socket.

        Raises:
            LessorError: threads are no threads in this process.
        """
        green.check_threads()
        super().__init__(make_protocol, request_timeout_ms)
        self._ending = False
        self._hub: Any = None
        self._make_engine()

    def ask(
        self,
        begin: Callable[[Callable[[Any], None], int], T],
        abandon: Callable[[T], None] | None = None,
        take: Callable[[Any], Any] | None = None,
    ) -> Any:
        """Have `begin` begin a request, and return its result; raise it if it is an error.

        Args:
            begin: called by the client's thread.
            abandon: called there, with what `begin` returned, if this call ends with an error, be it one that a signal
                handler has raised.
            take: makes of the result what is returned. An error in it is one of this call.
        """

        def step(done: Callable[[Any], None]) -> T:
            return begin(done, self._protocol.now_ms + self.request_timeout_ms)

        return self._ask(Question(step, abandon), take)

    def acquire(self, operation: Claim, terms: Terms, take: Callable[[Any], Any], wait: Wait | None = None) -> Any:
        """Return what `take` makes of a LeaseRecord or a Denied, or raise: then nothing is held by this call."""
        wait = wait or Wait()

        def step(done: Callable[[Any], None]) -> Wait:
            wait.begin(self._protocol, operation, done, self.deadline(operation), terms)
            return wait

        return self._ask(Question(step, Wait.abandon), take)

    def acquire_each(self, operations: Sequence[Claim], terms: Terms, take: Callable[[list[Any]], T]) -> T:
        """Begin to acquire all at once; return what `take` makes of their outcomes, which may be errors of ours."""
        protocol = self.protocol

        def asks(operation: Claim) -> Question:
            def step(done: Callable[[Any], None]) -> Wait:
                wait = Wait()
                wait.begin(protocol, operation, done, self.deadline(operation), terms)
                return wait

            return Question(step, Wait.abandon)

        questions = [asks(operation) for operation in operations]
        engine = self._running()
        try:
            for question in questions:
                engine.hand_over(question)
            return take([self._outcome(question) for question in questions])
        except BaseException:
            for question in questions:
                question.given_up = True
                engine.hand_over(question)
            raise

    def _outcome(self, question: Question) -> Any:
        try:
            return self.wait(question)
        except LessorError as error:
            return error

    def deadline(self, operation: Claim) -> int | None:
        """Return when a claim is given up."""
        wait_ms = operation.wait_ms
        return None if wait_ms == FOREVER else self._protocol.now_ms + (wait_ms or self.request_timeout_ms)

    def _ask(self, question: Question, take: Callable[[Any], Any] | None = None) -> Any:
        engine = self._running()
        question.wake = engine.wake_waiter
        try:
            engine.hand_over(question)
            value = self.wait(question, engine)
            return value if take is None else take(value)
        except BaseException:
            # Ctrl-C while waiting leaves no ghost in the queue, nor a grant that nobody took
            question.given_up = True
            engine.hand_over(question)
            raise

    def can_wait(self) -> bool:
        """Return whether this is not the thread of a client or node: see `own_threads`."""
        return not in_own_thread()

    def do(self, step: Callable[[], Any]) -> Any:
        """Have the client's thread do something with the protocol, and return the result, or None if it cannot wait."""
        engine = self._engine
        if not engine.started:
            return super().do(step)
        question = Question(lambda done: done(step()), None)
        engine.hand_over(question)
        return self.wait(question) if self.can_wait() else None

    def tell(self, step: Callable[[], object]) -> None:
        """Have the client's thread do something soon, which cannot fail."""
        self._engine.hand_over(step)

    def give_back(self, record: LeaseRecord) -> None:
        """Have a lease released if it is not over, and wait for nothing."""
        protocol = self.protocol
        self._engine.hand_over(lambda: give_back(protocol, record))

    def release_with(self, entered: object, record: LeaseRecord) -> None:
        """Have a lease released if it is not over once nothing refers to `entered` any more."""
        self._engine.release_with(entered, record)

    def sleep(self, seconds: float) -> None:
        """Block the calling thread or greenlet."""
        green.sleep(seconds)

    def post(self, calls: Calls) -> bool:
        """Run user code in a thread of its own, or in a greenlet if the program's threads are greenlets."""
        # such a program's sockets and queues do not work in other real threads
        if self._hub is not None and green.spawn(self._hub, partial(run_calls, calls)):
            return True
        try:
            native.start_thread(partial(run_calls, calls), "lessor-tell")
        except RuntimeError:
            log.exception("a change of a lease cannot be told now: there is no thread for it")
            return False
        return True

    def make_event(self) -> threading.Event:
        """Return an event for threads and greenlets."""
        return green.Event()

    def close(self) -> None:
        """End the session, within two seconds; later calls raise ClientClosed. May be called twice."""
        self._closed = True
        self._engine.retire(CLOSE_TIMEOUT_MS)
        self._engine.join(CLOSE_TIMEOUT_MS / 1000 + JOIN_S)

    def begin_end(self) -> None:
        """Begin to end, as the interpreter does."""
        self._ending = True
        self._engine.retire(END_TIMEOUT_MS)

    def wait_end(self, timeout_ms: int) -> None:
        """Wait for the end to be over, but no longer than this."""
        self._engine.join(timeout_ms / 1000)

    def wait(self, outcome: Outcome, engine: Engine | None = None) -> Any:
        """Return an outcome that the client's thread sets; raise it if it is an error."""
        try:
            return outcome.wait(engine or self._engine)
        except ClientClosed:
            if self._ending and threading.current_thread().daemon:
                # it stands still until it is gone, instead of complaining; what atexit calls, though, is told
                green.Event().wait()
            raise

    def _running(self) -> Engine:
        self.check_open()
        if not self.can_wait():
            raise Unavailable("the garbage collector has called this in a thread of a client or node", indefinite=False)
        engine = self._own_engine  # `check_open` has looked for a fork, which costs a system call
        if not engine.started:
            green.check_threads()
            self._hub = green.main_hub()
            end_at_exit()
            engine.start()
        return engine

    def _make_engine(self) -> None:
        self._hub = None
        self._own_engine = Engine(self.protocol)
        self._finalizer = finalize(self, partial(self._own_engine.retire, END_TIMEOUT_MS))

    @property
    def _engine(self) -> Engine:
        """The engine of this process."""
        check_fork()
        return self._own_engine

    def start_anew(self) -> None:
        """Be the client of a new process, with a thread of its own."""
        self._finalizer.detach()
        leave_to_parent((self._engine, self.protocol))
        super().start_anew()
        self._make_engine()
