"""A virtual machine for unmodified code: threads that run one at a time, and clocks that advance only when all wait.

It replaces parts of the standard library for good, so it needs a process of its own.
"""

import _thread
import gc
import heapq
import itertools
import os
import random
import select
import sys
import threading
import time
from collections import Counter, deque
from collections.abc import Callable
from functools import partial
from types import FrameType, ModuleType
from typing import Any

EPOCH_NS = 1_800_000_000 * 10**9
UPTIME_NS = 1_000 * 10**9
RUN_NS_MAX = 120 * 10**9
"""Timers never run out, so a stuck workload would otherwise go on forever."""

_allocate_real_lock = _thread.allocate_lock


class Process:
    """Threads with their own copy of lessor, so that no process benefits from another's imports or caches."""

    def __init__(self) -> None:
        self.modules: dict[str, ModuleType] = {}
        self._calls: dict[int, int] = {}  # by the identity of the code, which is slow to hash
        self._names: dict[int, tuple[object, str | None]] = {}  # holds on to the code, so its identity is not reused

    def trace(self, frame: FrameType, _event: str, _argument: object) -> None:
        """Count a call. Python reports each resumption of a generator as one, too."""
        try:
            self._calls[id(frame.f_code)] += 1
        except KeyError:
            self._calls[id(frame.f_code)] = 1
            self._names[id(frame.f_code)] = frame.f_code, _name_own_function(frame)

    def take_calls(self) -> Counter[str]:
        """Return the calls of lessor's functions since this was last called."""
        calls: Counter[str] = Counter()
        for key, count in self._calls.items():
            if name := self._names[key][1]:
                calls[name] += count
        self._calls.clear()
        return calls


def _is_own(module: str) -> bool:
    return module.partition(".")[0] == "lessor"


def _name_own_function(frame: FrameType) -> str | None:
    code, module = frame.f_code, frame.f_globals.get("__name__")
    if module is None:  # the codec compiles its functions outside any module
        return f"(generated) {code.co_qualname}"
    if not _is_own(module):
        return None
    name = code.co_qualname
    if code.co_filename == "<string>" and "self" in frame.f_locals:  # a method of a dataclass
        name = f"{type(frame.f_locals['self']).__name__}.{code.co_name}"
    return f"{module.removeprefix('lessor.')} {name}"


class _Thread:
    def __init__(self, process: Process) -> None:
        self.process = process
        self.gate = _allocate_real_lock()
        self.gate.acquire()
        self.wait: object | None = None
        """Identifies the current wait, so that a timeout cannot end a later one."""


class Machine:
    def __init__(self) -> None:
        self.now_ns = 0
        self.descriptors: dict[int, Descriptor] = {}
        self._ready: deque[_Thread] = deque()
        self._timers: list[tuple[int, int, Callable[[], None]]] = []
        self._order = itertools.count()
        self._current = _Thread(Process())
        self._module_count = 0

    def install(self) -> None:
        """Replace the clocks, randomness, threads, locks and polling. Call this before lessor is imported."""
        assert not any(map(_is_own, sys.modules))
        gc.disable()  # when it runs depends on what libraries allocate
        for name in ("time", "monotonic", "perf_counter", "process_time", "thread_time", "clock_gettime"):
            read_ns = partial(self._read_clock_ns, EPOCH_NS if name == "time" else UPTIME_NS)
            setattr(time, f"{name}_ns", read_ns)
            setattr(time, name, partial(lambda read_ns, *_: read_ns() / 1e9, read_ns))
        random.seed(0)
        replacements: list[tuple[object, dict[str, Any]]] = [
            (time, {"sleep": self.wait}),
            (random, {"_urandom": random.Random(1).randbytes}),
            (os, {"urandom": random.Random(2).randbytes, "EFD_NONBLOCK": 0, "EFD_CLOEXEC": 0}),
            (os, {"eventfd": lambda *_: Descriptor().fileno()}),
            (os, {"eventfd_write": lambda fd, _: self.descriptors[fd].signal()}),
            (os, {"eventfd_read": lambda fd: self.descriptors[fd].clear()}),
            (select, {"poll": Poller}),
            (_thread, {"allocate_lock": Lock}),
            (threading, {"Lock": Lock, "_allocate_lock": Lock, "_ThreadHandle": ThreadHandle}),
            (threading, {"_start_joinable_thread": self._start_joinable_thread}),
        ]
        for module, attributes in replacements:
            vars(module).update(attributes)

    def _read_clock_ns(self, origin_ns: int, *_: object) -> int:
        return origin_ns + self.now_ns

    def _start_joinable_thread(self, function: Callable[[], None], handle: "ThreadHandle", **_: object) -> None:
        self.spawn(self._current.process, handle.run, function)

    def spawn(self, process: Process, function: Callable[..., object], *args: object) -> None:
        """Start a thread, which first runs when the current one waits."""
        thread = _Thread(process)

        def run() -> None:
            thread.gate.acquire()
            sys.settrace(process.trace)
            try:
                function(*args)
            finally:
                sys.settrace(None)
                self._switch()

        _thread.start_new_thread(run, ())
        self._ready.append(thread)

    def call_later(self, delay_s: float, function: Callable[[], None]) -> None:
        heapq.heappush(self._timers, (self.now_ns + round(delay_s * 1e9), next(self._order), function))

    def wait(self, timeout_s: float | None, register: Callable[[Callable[[], None]], object] | None = None) -> None:
        """Let other threads run until the timeout, or until someone calls the function that `register` receives."""
        thread = self._current
        thread.wait = wait = object()

        def wake() -> None:
            if thread.wait is wait:
                thread.wait = None
                self._ready.append(thread)

        if register is not None:
            register(wake)
        if timeout_s is not None:
            self.call_later(timeout_s, wake)
        tracer = sys.gettrace()
        sys.settrace(None)  # only for speed
        self._switch()
        thread.gate.acquire()
        sys.settrace(tracer)

    def _switch(self) -> None:
        while not self._ready:
            if not self._timers or self.now_ns > RUN_NS_MAX:
                print("the workload is stuck in virtual time", file=sys.stderr, flush=True)
                os._exit(2)
            self.now_ns, _, function = heapq.heappop(self._timers)
            function()
        old, self._current = self._current.process, self._ready.popleft()
        if (new := self._current.process) is not old:
            if len(sys.modules) != self._module_count:
                old.modules = {name: module for name, module in sys.modules.items() if _is_own(name)}
            for name in old.modules:
                del sys.modules[name]
            sys.modules.update(new.modules)
            self._module_count = len(sys.modules)
        self._current.gate.release()


class Lock:
    """Stands in for `threading.Lock`."""

    def __init__(self) -> None:
        self._locked = False
        self._waiters: list[Callable[[], None]] = []

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:  # noqa: FBT001, FBT002 - as in the original
        deadline_ns = machine.now_ns + round(timeout * 1e9)
        while self._locked:
            if not blocking or (timeout >= 0 and machine.now_ns >= deadline_ns):
                return False
            machine.wait(None if timeout < 0 else (deadline_ns - machine.now_ns) / 1e9, self._waiters.append)
        self._locked = True
        return True

    def release(self, *_: object) -> None:
        if not self._locked:
            raise RuntimeError("release unlocked lock")
        self._locked = False
        while self._waiters:
            self._waiters.pop(0)()

    def locked(self) -> bool:
        return self._locked

    def _at_fork_reinit(self) -> None:
        """Do nothing: the standard library registers this method, but nothing forks here."""

    __enter__, __exit__ = acquire, release


class ThreadHandle:
    """Stands in for the object through which `threading` waits for a thread."""

    def __init__(self) -> None:
        self._running = Lock()
        self._running.acquire()

    def run(self, function: Callable[[], None]) -> None:
        try:
            function()
        finally:
            self._running.release()

    def is_done(self) -> bool:
        return not self._running.locked()

    def join(self, timeout: float | None = None) -> None:
        if self._running.acquire(timeout=-1 if timeout is None else timeout):
            self._running.release()


class Descriptor:
    """Something to poll. It has a real descriptor, which its owner may duplicate or close."""

    def __init__(self) -> None:
        self._fd = os.open(os.devnull, os.O_RDONLY)
        self.is_signalled = False
        self.wake_poller: Callable[[], None] = lambda: None
        machine.descriptors[self._fd] = self

    def fileno(self) -> int:
        return self._fd

    def signal(self) -> None:
        self.is_signalled = True
        self.wake_poller()

    def clear(self) -> None:
        self.is_signalled = False


class Poller:
    """Stands in for `select.poll` and `zmq.Poller`, for reading only."""

    def __init__(self) -> None:
        self._watched: dict[Any, Descriptor] = {}

    def register(self, source: Any, _events: int) -> None:
        self._watched[source] = machine.descriptors[source if isinstance(source, int) else source.fileno()]

    def unregister(self, source: Any) -> None:
        del self._watched[source]

    def poll(self, timeout_ms: float | None = None) -> list[tuple[Any, int]]:
        if timeout_ms != 0 and not self._find_ready():
            machine.wait(None if timeout_ms is None else timeout_ms / 1000, self._watch)
        return self._find_ready()

    def _watch(self, wake: Callable[[], None]) -> None:
        for descriptor in self._watched.values():
            descriptor.wake_poller = wake

    def _find_ready(self) -> list[tuple[Any, int]]:
        return [(source, select.POLLIN) for source, descriptor in self._watched.items() if descriptor.is_signalled]


machine = Machine()
