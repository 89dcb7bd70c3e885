"""Keep a node's journal and lease state in LMDB instead of SQLite.

    pip install lmdb
    PYTHONPATH=examples lessor serve --store lmdb_store:LmdbStore --node-id 1 --cluster 1=tcp://127.0.0.1:7411 --data n1

Options follow the name, as in `--store 'lmdb_store:LmdbStore?path=/mnt/fast/n1&size_gib=4'`:

    path      the directory for LMDB's files (default: `store` in the node's data directory)
    size_gib  the size that the database may grow to (default: 16)
"""

from collections.abc import Iterator, Mapping

import lmdb

from lessor.store import StoreConfig


class LmdbStore:
    """A `lessor.store.KeyValueStore`. The class is its own factory."""

    def __init__(self, config: StoreConfig) -> None:
        if unknown := config.options.keys() - {"path", "size_gib"}:
            raise ValueError(f"unknown option {min(unknown)!r}; the options are path and size_gib")
        self._env = lmdb.open(
            config.options.get("path", str(config.directory)),
            map_size=int(config.options.get("size_gib", "16")) * 2**30,  # reserves address space, not disk space
            mode=0o700,  # the lease state includes session keys
            sync=True,  # a commit must be on disk before it returns
            metasync=True,
        )
        self._env.reader_check()  # free the reader slots of a process that was killed

    def read(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        with self._env.begin() as transaction, transaction.cursor() as cursor:
            if cursor.set_range(start):
                for key, value in cursor:
                    if key >= stop:
                        break
                    yield key, value

    def commit(self, batch: Mapping[bytes, bytes | None]) -> None:
        with self._env.begin(write=True) as transaction:  # commits at the end, or aborts on an exception
            for key, value in batch.items():
                if value is None:
                    transaction.delete(key)
                else:
                    transaction.put(key, value)

    def close(self) -> None:
        self._env.close()
