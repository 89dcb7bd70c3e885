"""The interface for keeping a node's journal and lease state in a key-value store of your own.

See docs/operations/storage.md#custom-stores.
Implement `KeyValueStore`, test it with `lessor.testing.StoreContract`, and pass its factory to `lessor serve --store`
or `lessor.embedded(store=...)`. This module needs only the standard library.

Every grant waits for one small commit and two small reads. The store needs room for two copies of the state, because a
node that has fallen behind writes a new copy, in many small commits, before it deletes the old one.

The node exits with code 2 if the store cannot be loaded, and with 70 if the factory or a method raises an exception. It
exits with 78 if the store is omitted, empty, corrupt, rolled back, another node's or from a newer release.

If a second process opens the store with a copy of the data directory, the node also exits with 78, and may have to be
replaced. To refuse the second process instead, take a lock in the factory.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol

__all__ = ["ENTRY_POINT_GROUP", "KEY_BYTES_MAX", "VALUE_BYTES_MAX", "KeyValueStore", "StoreConfig", "StoreFactory"]

ENTRY_POINT_GROUP: Final = "lessor.stores"
"""The entry point group in which a package registers its `StoreFactory`, so that `--store NAME` finds it."""

KEY_BYTES_MAX: Final = 64
"""The longest key that a store must accept. Keys consist of `a` to `z`, `0` to `9`, `/`, `-` and `_`."""

VALUE_BYTES_MAX: Final = 8 * 1024 * 1024
"""The largest value that a store must accept: a batch of events that all have the longest paths. Most values take a
few hundred bytes."""


class KeyValueStore(Protocol):
    """An ordered map from bytes to bytes that belongs to one node.

    The node makes one call at a time, but not always from the same thread. If a call raises an exception, the node
    stops, and `close` is the only call that follows.

    The methods must not be `async`. Expect these sizes:

    - Keys have at most 64 bytes from `a-z`, `0-9`, `/`, `-` and `_`, and start with `lessor/`.
    - Values have up to 8 MiB, but usually a few hundred bytes.
    - Batches usually have a few keys, and a few thousand while a snapshot is installed. A restore, or a snapshot below
      state version 10, is one batch of up to 1 GiB. Startup reads whole tables.

    Treat the data as opaque. In format 1, each row is a CBOR array under `lessor/KIND/TABLE/ID`, and `lessor/control/`
    holds the format, the current writer and the commit numbers.
    """

    def read(self, start: bytes, stop: bytes, /) -> Iterable[tuple[bytes, bytes]]:
        """Return the pairs with `start <= key < stop`, in bytewise order of their keys.

        The result must reflect every commit that has returned. It is consumed before the next call.
        """

    def commit(self, batch: Mapping[bytes, bytes | None], /) -> None:
        """Store each value under its key, and delete each key whose value is None, if it exists.

        The batch must take effect completely or not at all, even if the process is killed or the power fails. Return
        only once it would survive both. Never retry a failed sync; raise an exception instead.
        """

    def close(self) -> None:
        """Release the store's resources. It is not called if the process is killed."""


@dataclass(frozen=True, slots=True)
class StoreConfig:
    """What a node passes to a `StoreFactory`.

    The factory runs on its own thread, so it must not import a module that is calling `lessor.embedded`.

    Attributes:
        directory: an existing directory for the store's own files, inside the node's data directory.
        options: the options that follow the store's name, as in `--store 'NAME?size=10&mode=fast'`.
    """

    directory: Path
    options: Mapping[str, str] = field(default_factory=dict, repr=False)  # may hold passwords


StoreFactory = Callable[[StoreConfig], KeyValueStore]
"""A class or function that opens a store, creating it if necessary. A node calls it once, when it starts."""
