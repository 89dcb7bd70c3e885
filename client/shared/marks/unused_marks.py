"""Takes back the marks of a call that ends before its work begins, so that it uses up no period and no permit."""

from collections.abc import Callable
from functools import partial

from ..waiting import Wait


class UnusedMarks:
    """The marks that one call has asked for. Each is added before its request, so an interruption cannot lose it."""

    def __init__(self, run_soon: Callable[[Callable[[], object]], None]) -> None:
        self._run_soon = run_soon
        self._withdrawals: list[Callable[[], object]] = []
        self._is_withdrawn = False

    def make_wait(self) -> Wait:
        """Return the `Wait` with which to send the next claim."""
        wait = Wait()
        self.add(partial(self._run_soon, partial(_give_up, wait)))
        return wait

    def add(self, withdraw: Callable[[], object]) -> None:
        self._withdrawals.append(withdraw)
        if self._is_withdrawn:  # by another thread
            withdraw()

    def keep(self) -> None:
        """Let the marks stand, because the work has begun."""
        self._withdrawals = []

    def withdraw(self) -> None:
        """Withdraw the marks in the background, including any that are added later. Repeatable and thread-safe."""
        self._is_withdrawn = True
        for withdraw in self._withdrawals:
            withdraw()


def _give_up(wait: Wait) -> None:
    if wait.done:
        wait.abandon()
    else:
        wait.cancel()  # which also stops a claim that has not been sent yet
