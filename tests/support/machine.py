"""A fake `time` module with Linux's clocks, which can simulate NTP slewing and suspend."""


class FakeClocks:
    """Each clock read takes 100 ns."""

    CLOCK_MONOTONIC, CLOCK_MONOTONIC_RAW, CLOCK_BOOTTIME = 1, 4, 7
    READ_COST_S = 1e-7

    def __init__(self) -> None:
        """Start with an hour of uptime and a minute spent suspended."""
        self.slewing = 0.0
        self.pauses: dict[int, float] = {}  # stall in seconds before the nth read
        self.sleeps: dict[int, float] = {}
        self.reads = 0
        self._raw, self._slewed, self._asleep = 3_600.0, 3_600.2, 60.0

    @property
    def true_time(self) -> float:
        """True elapsed seconds, including time suspended."""
        return self._raw + self._asleep

    @property
    def awake(self) -> float:
        """True elapsed seconds, excluding time suspended."""
        return self._raw

    def advance(self, seconds: float) -> None:
        self._raw += seconds
        self._slewed += seconds * (1 + self.slewing)

    def sleep(self, seconds: float) -> None:
        """Suspend the machine."""
        self._asleep += seconds

    def clock_gettime_ns(self, clock_id: int) -> int:
        self.reads += 1
        self.advance(self.READ_COST_S + self.pauses.pop(self.reads, 0.0))
        self.sleep(self.sleeps.pop(self.reads, 0.0))
        clocks = {
            self.CLOCK_MONOTONIC: self._slewed,
            self.CLOCK_MONOTONIC_RAW: self._raw,
            self.CLOCK_BOOTTIME: self._slewed + self._asleep,
        }
        return round(clocks[clock_id] * 1e9)

    def monotonic_ns(self) -> int:
        return self.clock_gettime_ns(self.CLOCK_MONOTONIC)
