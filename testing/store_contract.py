"""Contract tests for implementations of `lessor.store.KeyValueStore`. They need neither pytest nor the server extra."""

import itertools
import multiprocessing
import os
import random
import secrets
import signal
import tempfile
import time
import traceback
import warnings
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Final, NoReturn

from ..core.errors import BadRequest
from ..platforms.posix import require_posix
from ..storage.store_connection import require_store
from ..storage.store_spec import CustomStore, resolve_store
from ..store import KEY_BYTES_MAX, VALUE_BYTES_MAX, KeyValueStore, StoreConfig, StoreFactory

TIMEOUT_S: Final = 60.0
"""How long a child process may take to open the store or to commit a small batch."""

KILL_ROUNDS: Final = 12
"""How often a committing process is killed at a random moment."""

Batch = Mapping[bytes, bytes | None]


class StoreContract:
    """The tests that every store must pass. Subclass it in a pytest module, or together with `unittest.TestCase`::

        class TestMyStore(StoreContract):
            store = MyStore  # a factory, or a string as for --store

    Each test gets a new directory and its own range of keys, which it deletes afterwards. Some tests fork and kill the
    child. None of them can cut the power, so they cannot tell whether a commit has reached the disk or only the kernel.
    """

    store: str | StoreFactory

    def test_a_new_range_is_empty(self) -> None:
        with self._sandbox() as box:
            box.expect({}, "a range that was never written must be empty")

    def test_a_commit_inserts_replaces_and_deletes(self) -> None:
        with self._sandbox() as box:
            box.commit({b"a": b"1", b"b": b"2", b"c": b"3"})
            box.expect({b"a": b"1", b"b": b"2", b"c": b"3"}, "a read must return what was committed")
            box.commit({b"a": None, b"b": b"new", b"d": b"4", b"missing": None})
            box.expect(
                {b"b": b"new", b"c": b"3", b"d": b"4"}, "a commit must replace values, and delete those set to None"
            )

    def test_keys_are_read_in_bytewise_order(self) -> None:
        keys = [bytes(key) for length in (1, 2, 3) for key in itertools.product(b"-/09_az", repeat=length)]
        random.Random(0).shuffle(keys)  # noqa: S311 - not a secret
        with self._sandbox() as box:
            box.commit({key: key for key in keys[::2]})
            box.commit({key: key for key in keys[1::2]})
            box.expect({key: key for key in keys}, "a read must return keys in bytewise order")

    def test_a_range_includes_its_start_and_excludes_its_stop(self) -> None:
        keys = [b"b", b"b/", b"b0", b"d", b"f"]
        with self._sandbox() as box:
            box.commit({key: key for key in keys})
            for start, stop in itertools.combinations(sorted([*keys, b"a", b"c", b"g", b"h"]), 2):
                expected = {key: key for key in keys if start <= key < stop}
                box.expect(expected, f"a read from {start!r} to {stop!r} must return start <= key < stop", start, stop)

    def test_values_are_stored_unchanged(self) -> None:
        with self._sandbox() as box:
            values = {
                b"all-bytes": bytes(range(256)),
                b"empty": b"",
                b"k" * (KEY_BYTES_MAX - len(box.prefix)): b"the longest key",
                b"largest": os.urandom(VALUE_BYTES_MAX),
                b"zeros": bytes(3),
            }
            box.commit(values)
            box.expect(values, "keys and values of any allowed size must be stored unchanged")

    def test_a_large_batch_is_stored_completely(self) -> None:
        values = {b"%08x" % index: b"%d" % index * 20 for index in range(20_000)}
        with self._sandbox() as box:
            box.commit(values)
            box.expect(values, "a large batch must be stored, and read, in full")

    def test_calls_may_come_from_different_threads(self) -> None:
        with self._sandbox() as box, ThreadPoolExecutor(1) as other_thread:
            box.commit({b"a": b"1"})
            other_thread.submit(box.commit, {b"b": b"2"}).result()
            rule = "all threads must see the same data"
            other_thread.submit(box.expect, {b"a": b"1", b"b": b"2"}, rule).result()
            box.expect({b"a": b"1", b"b": b"2"}, rule)

    def test_commits_survive_reopening(self) -> None:
        with self._sandbox() as box:
            box.commit({b"a": b"1", b"b": b"2"})
            box.commit({b"a": None})
            box.close()
            box.expect({b"b": b"2"}, "commits must survive closing and reopening the store")

    def test_a_failed_commit_raises_and_is_atomic(self) -> None:
        def fail() -> NoReturn:
            raise OSError("an error injected by the contract test")

        with self._sandbox() as box:
            box.commit(_generation(1))
            try:
                box.store.commit(_InterruptedBatch(box.add_prefix(_generation(2)), fail))
            except Exception:  # noqa: BLE001 - the store may wrap the error
                box.close()
            else:
                raise AssertionError("a commit that fails must raise an exception")
            box.expect(_generation(1), "a commit must be atomic, but part of a failed batch was stored")

    def test_a_commit_survives_a_kill_as_soon_as_it_returns(self) -> None:
        def commit_and_die(_: Connection) -> None:
            box.commit(_generation(1))
            box.commit(_generation(2))
            _kill_self()

        with self._sandbox() as box:
            with closing(_Child(commit_and_die)) as child:
                child.wait_for_kill()
            box.expect(_generation(2), "a commit must be durable when it returns, but kill -9 lost it")

    def test_a_kill_halfway_through_a_batch_leaves_none_of_it(self) -> None:
        def die_while_committing(_: Connection) -> None:
            box.store.commit(_InterruptedBatch(box.add_prefix(_generation(2)), _kill_self))

        with self._sandbox() as box:
            box.commit(_generation(1))
            box.close()
            with closing(_Child(die_while_committing)) as child:
                child.wait_for_kill()
            box.expect(_generation(1), "a commit must be atomic, but kill -9 left part of a batch")

    def test_a_kill_at_any_moment_leaves_a_whole_batch(self) -> None:
        def commit_forever(parent: Connection) -> None:
            for number in itertools.count(stored + 1):
                box.commit(_generation(number))
                parent.send(number)

        stored = 0
        with self._sandbox() as box:
            for round_ in range(KILL_ROUNDS):
                with closing(_Child(commit_forever)) as child:
                    child.receive()
                    started = time.monotonic()
                    acknowledged = child.receive()
                    time.sleep((time.monotonic() - started) * round_ / KILL_ROUNDS)  # part of the next commit
                    acknowledged = max([acknowledged, *child.kill()])
                stored = int(dict(box.read()).get(b"generation", 0))
                if stored < acknowledged:
                    raise AssertionError(
                        f"a commit must be durable when it returns, but kill -9 lost {acknowledged - stored} of them"
                    )
                box.expect(_generation(stored), "a commit must be atomic, but kill -9 left part of a batch")
                box.close()

    @contextmanager
    def _sandbox(self) -> Iterator[_Sandbox]:
        # `self.store` would turn a function into a bound method.
        spec = resolve_store(vars(self).get("store", getattr(type(self), "store", None)))
        if not isinstance(spec, CustomStore):
            raise BadRequest("set `store` to the factory of a key-value store, or to its name as in --store")
        with tempfile.TemporaryDirectory(prefix="lessor-store-") as directory:
            box = _Sandbox(spec, Path(directory))
            try:
                yield box
            finally:
                with suppress(Exception):  # an error here would hide the test's own
                    box.commit({key: None for key, _ in box.read()})
                box.close()


def check_store(store: str | StoreFactory) -> None:
    """Run all tests of `StoreContract` on a factory, or on a string as for `--store`.

    Raises:
        AssertionError: the store breaks the contract. The message lists every test that failed.
        BadRequest: `store` cannot be loaded, or its factory does not return a store.
    """
    contract = StoreContract()
    contract.store = store
    failures: dict[str, Exception] = {}
    for name in vars(StoreContract):
        if name.startswith("test_"):
            try:
                getattr(contract, name)()
            except BadRequest:
                raise
            except Exception as error:  # noqa: BLE001 - reported below
                failures[name] = error
    if failures:
        lines = "".join(f"\n- {name}: {type(error).__name__}: {error}" for name, error in failures.items())
        raise AssertionError(f"the store breaks the contract:{lines}") from next(iter(failures.values()))


class _Sandbox:
    """A private range of keys in the store under test, which is opened on first use and again after `close`."""

    def __init__(self, spec: CustomStore, directory: Path) -> None:
        self.prefix = f"lessor-test/{secrets.token_hex(8)}/".encode()
        self._spec = spec
        self._directory = directory
        self._store: KeyValueStore | None = None

    @property
    def store(self) -> KeyValueStore:
        if self._store is None:
            store = self._spec.load_factory()(StoreConfig(self._directory, dict(self._spec.options)))
            require_store(store, self._spec.name)
            self._store = store
        return self._store

    def add_prefix(self, batch: Batch) -> Batch:
        return {self.prefix + key: value for key, value in batch.items()}

    def commit(self, batch: Batch) -> None:
        self.store.commit(self.add_prefix(batch))

    def read(self, start: bytes = b"", stop: bytes = b"zzzz") -> list[tuple[bytes, bytes]]:
        pairs = list(self.store.read(self.prefix + start, self.prefix + stop))
        for key, value in pairs:
            if (type(key), type(value)) != (bytes, bytes):
                raise AssertionError(f"a read must return bytes, got {type(key).__name__} and {type(value).__name__}")
        return [(key.removeprefix(self.prefix), value) for key, value in pairs]

    def expect(self, expected: Batch, rule: str, start: bytes = b"", stop: bytes = b"zzzz") -> None:
        """Raise an `AssertionError` that quotes `rule` unless a read returns the values in `expected`."""
        pairs = sorted((key, value) for key, value in expected.items() if value is not None)
        for index, (wanted, actual) in enumerate(itertools.zip_longest(pairs, self.read(start, stop))):
            if wanted != actual:
                raise AssertionError(f"{rule}: expected {wanted!r:.100} at index {index}, got {actual!r:.100}")

    def close(self) -> None:
        store, self._store = self._store, None
        if store is not None:
            store.close()


def _generation(number: int) -> Batch:
    """Return a batch that changes every key of the previous generation, by inserting, replacing or deleting it."""
    value = b"%d" % number
    return {b"generation": value} | {
        b"%03d" % index: value * 100 if (index + number) % 3 else None for index in range(100)
    }


class _InterruptedBatch(Batch):
    """A batch that calls `interrupt` once the store has read half of it."""

    def __init__(self, batch: Batch, interrupt: Callable[[], object]) -> None:
        self._batch = batch
        self._interrupt = interrupt
        self._middle = list(batch)[len(batch) // 2]

    def __getitem__(self, key: bytes) -> bytes | None:
        if key == self._middle:
            self._interrupt()
        return self._batch[key]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._batch)

    def __len__(self) -> int:
        return len(self._batch)


def _kill_self() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


class _Child:
    """A forked process, which sends the parent numbers, or the traceback of an error."""

    def __init__(self, run: Callable[[Connection], None]) -> None:
        require_posix("testing a store with killed processes")
        self._pipe, child_end = multiprocessing.Pipe(duplex=False)
        # Fork, so that the factory need not be importable. The parent never has the store open at this point.
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # warns if there are threads
            self._pid = os.fork()
        if self._pid == 0:
            try:
                self._pipe.close()  # so that a send fails if the parent is gone
                run(child_end)
                child_end.send("the store did not read the whole batch")
            except BaseException:  # noqa: BLE001 - reported to the parent
                child_end.send(traceback.format_exc())
            finally:
                os._exit(1)
        child_end.close()

    def receive(self) -> int:
        number = self._receive()
        if number is None:
            raise AssertionError("a process that was using the store exited unexpectedly")
        return number

    def wait_for_kill(self) -> list[int]:
        """Wait for the process to end, and return the numbers that it has sent since the last `receive`."""
        return list(iter(self._receive, None))

    def kill(self) -> list[int]:
        os.kill(self._pid, signal.SIGKILL)
        return self.wait_for_kill()

    def close(self) -> None:
        os.kill(self._pid, signal.SIGKILL)
        os.waitpid(self._pid, 0)
        self._pipe.close()

    def _receive(self) -> int | None:
        if not self._pipe.poll(TIMEOUT_S):
            raise AssertionError(f"the store did not respond within {TIMEOUT_S:g} s in a child process")
        try:
            message: int | str = self._pipe.recv()
        except EOFError:
            return None
        if isinstance(message, str):
            raise AssertionError(f"the store failed in a child process: {message}")  # noqa: TRY004 - not a type error
        return message
