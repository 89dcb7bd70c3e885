"""Replicas of one spread in virtual time, on the real protocol and state machine."""

from collections import Counter

from lessor.client.sansio.spread.formats import SHARDS_MAX, Paths
from lessor.client.sansio.spread.host import Failure, Terms
from lessor.client.sansio.spread.replica import Replica
from lessor.client.shared.spread.shard_list import REFRESH_S
from lessor.client.shared.spread.spread_options import parse_items

from ....support.fake_service import World

PATHS = Paths(("feeds",))
TTL_MS, SETTLE_MS = 30_000, 5_000


class Process:
    """A `Host`. Its handlers end `stop_ms` after they are told to, or never if that is None."""

    def __init__(self, fleet, names, capacity, stop_ms):
        self.fleet, self.stop_ms = fleet, stop_ms
        self.client = fleet.client()
        self.is_cut_off = False
        self.runs = {}  # whether each has been told to stop
        self.warnings, self.start_failure = [], ""
        self.stop_failure, self.broken = None, {}
        self.is_planner = self.has_left = False
        self.error = None
        number = self.client.number
        self.terms = Terms(
            "default", f"host{number}", b"%06d" % number, PATHS, capacity, TTL_MS, SETTLE_MS, fleet.overdue_ms
        )
        self.replica = Replica(self.client.protocol, self.terms, self)
        self.set_list(names)

    @property
    def names(self):
        return {run.item.name for run in self.runs}

    def do(self, step, *arguments, **options):
        if not self.client.dead:
            self.client.protocol.now_ms = self.client.now_ms
            step(*arguments, **options)
            self.client.turn()

    def later(self, delay_ms, step, *arguments):
        self.fleet.at(self.fleet.now + delay_ms, lambda: self.do(step, *arguments))

    def set_list(self, names):
        self.do(self.replica.set_items, parse_items(list(names), PATHS))

    def leave(self, **options):
        self.do(self.replica.leave, **options)

    def kill(self):
        self.client.die()
        for run in list(self.runs):
            self._forget(run)

    def crash(self):
        """Die on a host that stays up, so that the service sees the connection close."""
        self.kill()
        state = self.fleet.service.state
        state.open_sessions.suspect(self.client.protocol.session_number, state.clock_ms)

    def follow(self, function, *, delay_ms):
        """Call the function that lists the shards after this delay, and then as often as a real replica does."""

        def poll(last):
            if (names := list(function())) != last:
                self.set_list(names)
            self.fleet.at(self.fleet.now + REFRESH_S * 1000, lambda: poll(names))

        self.fleet.at(self.fleet.now + delay_ms, lambda: poll(None))

    def end_handler(self, run, failure=None):
        if run in self.runs:
            self._forget(run)
            self.replica.on_handler_ended(run, None, failure)

    def keep_failing(self, name, failure):
        """End this shard's handler now, and as soon as it is started again."""
        self.broken[name] = failure
        self.do(self.end_handler, next(run for run in self.runs if run.item.name == name), failure)

    def _forget(self, run):
        del self.runs[run]
        self.fleet.stopped_at[run.item.name] = self.fleet.now

    def subscribe(self, lease, hook):
        lease.on_change = hook

    def start_handler(self, run):
        if self.start_failure:
            self.later(0, self.replica.on_handler_ended, run, ("start", self.start_failure), Failure("RuntimeError"))
            return
        fleet, name = self.fleet, run.item.name
        assert self.client.holds(run.lease)
        assert name not in self.names
        assert not [each for each in fleet.processes if name in each.names and each.stop_ms is not None], name
        self.runs[run] = False
        assert len(self.runs) <= self.terms.capacity
        fleet.starts.append(name)
        if name in self.broken:
            self.later(0, self.end_handler, run, self.broken[name])
        fleet.idle_ms = max(fleet.idle_ms, fleet.now - fleet.stopped_at.pop(name, fleet.now))

    def stop_handler(self, run):
        if run in self.runs:
            self.runs[run] = True
            if self.stop_ms is not None:
                self.later(self.stop_ms, self.end_handler, run, self.stop_failure)

    def watch_members(self, *, is_wanted):
        self.is_planner = is_wanted

    def warn(self, message):
        self.warnings.append(message)

    def finish(self, error):
        assert (self.runs, self.has_left) == ({}, False)
        self.has_left, self.error = True, error


class Fleet(World):
    """Also plays the event feed, and checks after every event that no handler has outlived a release."""

    def __init__(self, overdue_ms=0, **options):
        self.overdue_ms, self.processes = overdue_ms, []
        self.starts, self.stopped_at, self.idle_ms = [], {}, 0
        self._revision = 0
        super().__init__(**options)
        self.delivery = self.deliver

    def deliver(self, hop):
        return () if any(each.is_cut_off and each.client.number == hop.client for each in self.processes) else (1.0,)

    def add(self, names=range(12), capacity=SHARDS_MAX, stop_ms=100):
        self.processes.append(Process(self, names, capacity, stop_ms))
        return self.processes[-1]

    def start(self, count, *arguments, **options):
        """Add replicas, and wait until they have settled."""
        processes = [self.add(*arguments, **options) for _ in range(count)]
        self.run(SETTLE_MS + 2_000)
        return processes

    def reset_counts(self):
        self.starts, self.idle_ms = [], 0

    @property
    def loads(self):
        return sorted(len(each.runs) for each in self.processes if not (each.has_left or each.client.dead))

    @property
    def running(self):
        return Counter(run.item.name for each in self.processes for run, is_told in each.runs.items() if not is_told)

    @property
    def warnings(self):
        return [message for each in self.processes for message in each.warnings]

    def check(self):
        state = self.service.state
        for process in self.processes:
            for run, is_told in process.runs.items():
                assert run.lease.state.value != "released", f"{run.item.name} was released under its handler"
                assert is_told or run.lease.state.value == "held"
        if state.revision != self._revision:
            events, self._revision = state.history.after(min(self._revision, state.revision)), state.revision
            paths = {event.path for event in events if getattr(event, "kind", "renewed") != "renewed"}
            for process in self.processes:
                if PATHS.plan in paths:
                    process.later(1, process.replica.on_plan_changed)
                if PATHS.members in paths and process.is_planner:
                    process.later(1, process.replica.on_members_changed)
