"""The client's current time and next wake-up, which all parts of the protocol share."""


class Timers:
    """`Protocol` sets the time, and recomputes the wake-up in each tick. The other parts only bring it forward."""

    __slots__ = ("now_ms", "wake_ms")

    def __init__(self) -> None:
        self.now_ms = 0
        self.wake_ms: int | None = None

    def wake_by(self, at_ms: int | None) -> None:
        """Ensure that `wake_ms` is no later than `at_ms`."""
        if at_ms is not None and (self.wake_ms is None or at_ms < self.wake_ms):
            self.wake_ms = at_ms
