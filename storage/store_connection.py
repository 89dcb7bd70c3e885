"""The only caller of a user's `KeyValueStore`: it serializes calls, checks results, and stops at the first failure."""

import inspect
import logging
import threading
import traceback
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from ..core.errors import BadRequest, LessorError
from ..store import KeyValueStore, StoreConfig
from .failures import StorageFailed
from .store_spec import CustomStore

CLOSE_TIMEOUT_S: Final = 5.0
"""How long `close` waits for a call in progress. A hung store must not keep the node from stopping."""

CONTRACT_HINT: Final = "fix the store, and test it with lessor.testing.StoreContract"

log = logging.getLogger(__name__)


def require_store(store: object, name: str) -> None:
    """Raise `BadRequest` unless `store` has the methods of a `KeyValueStore`."""
    if inspect.iscoroutine(store):
        store.close()
        raise BadRequest(f"the factory of the store {name} must not be async")
    for method in ("read", "commit", "close"):
        function = getattr(store, method, None)
        if not callable(function):
            raise BadRequest(
                f"the factory of the store {name} returned {type(store).__name__}, which has no method {method!r}; "
                "it must return a lessor.store.KeyValueStore"
            )
        if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
            raise BadRequest(f"the method {method!r} of the store {name} must not be async")


class StoreConnection:
    """An open `KeyValueStore`. Thread-safe; hold `lock` to make several calls without others in between."""

    def __init__(self, spec: CustomStore, directory: Path) -> None:
        """Call the factory. Raise `BadRequest` if it does not return a store, and `StorageFailed` if it raises."""
        self.name: Final = f"the store {spec.name}"
        self.lock: Final = threading.RLock()
        self._spec = spec
        self._failure: LessorError | None = None
        self._closed = False
        factory = spec.load_factory()
        with self._calling("open", "fix the cause or correct --store, then restart the node"):
            self._store: KeyValueStore = factory(StoreConfig(directory.absolute(), dict(spec.options)))
        require_store(self._store, spec.name)

    def read(self, start: bytes, stop: bytes) -> dict[bytes, bytes]:
        """Return the pairs with `start <= key < stop`, in order."""
        with self._calling("read", "fix the cause and restart the node"):
            pairs = [(key, value) for key, value in self._store.read(start, stop)]
        previous = b""
        for key, value in pairs:
            if (type(key), type(value)) != (bytes, bytes):
                problem = f"a pair of {type(key).__name__} and {type(value).__name__} instead of bytes"
            elif not start <= key < stop:
                problem = "a key outside the requested range"
            elif key <= previous:
                problem = "keys out of order"
            else:
                previous = key
                continue
            raise self.fail(StorageFailed(f"{self.name} returned {problem}; {CONTRACT_HINT}"))
        return dict(pairs)

    def commit(self, batch: Mapping[bytes, bytes | None]) -> None:
        with self._calling("write to", "the outcome of the commit is unknown. Fix the cause and restart the node"):
            self._store.commit(batch)

    def fail(self, error: LessorError) -> LessorError:
        """Make all later calls raise `error`, and return it."""
        self._failure = error
        return error

    def close(self) -> None:
        """Close the store. Errors are only logged, since every commit is already durable. Idempotent."""
        if self._closed:
            return
        self._closed = True
        if not self.lock.acquire(timeout=CLOSE_TIMEOUT_S):
            log.warning("cannot close %s: an earlier call has not returned", self.name)
            return
        try:
            self._store.close()
        except Exception as error:  # noqa: BLE001 - the user's code
            log.warning("cannot close %s: %s", self.name, self._spec.describe_error(error))
        finally:
            self.lock.release()

    @contextmanager
    def _calling(self, action: str, remedy: str) -> Iterator[None]:
        with self.lock:
            if self._closed:
                raise StorageFailed(f"cannot {action} {self.name}: it is closed")
            if self._failure is not None:
                raise type(self._failure)(*self._failure.args)
            try:
                yield
            except BaseException as error:
                frame = traceback.extract_tb(error.__traceback__)[-1]
                location = "" if frame.filename == __file__ else f" ({Path(frame.filename).name}:{frame.lineno})"
                failure = StorageFailed(
                    f"cannot {action} {self.name}: {self._spec.describe_error(error)}{location}; {remedy}"
                )
                self.fail(failure)
                if isinstance(error, KeyboardInterrupt):
                    raise
                raise failure from None  # a logged traceback would include the unmasked message
