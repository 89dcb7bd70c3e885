"""The embedded service: a single in-process node that runs the same code as a cluster node."""

import os
import shutil
import tempfile
from pathlib import Path
from typing import Any, Self

from ..core.errors import BadRequest
from ..transport.ports import AddressInUse, free_base_port
from ..transport.security.keys import make_keys
from .node import Node, NodeConfig

START_ATTEMPTS = 20


class Embedded:
    """A single-node service in this process. Leaving the `with` block stops it and deletes any temporary data."""

    def __init__(self, data: str | Path | None = None, port: int | None = None, *, secure: bool = False) -> None:
        """Start the service.

        Args:
            data: the data directory, or None for a temporary one.
            port: the base port on the loopback interface, or None to pick a free one.
            secure: encrypt all connections, and require clients to use the key file named by the `key` attribute.

        Raises:
            AddressInUse: the base port or one of the next four is taken, or no free ports were found.
            StorageFailed: the directory cannot be created, read or written.
            ForeignDatabase, Corrupt: the directory is not usable.
            BadRequest: `data` is not a path, or `port` is not a valid port.
        """
        directory = None if data is None else _validate_path(data)
        self._owner_pid = os.getpid()
        self._temp_dir = tempfile.mkdtemp(prefix="lessor-") if directory is None else None
        self.key = ""
        """The client key file for `lessor.connect(node.endpoints, key=node.key)`. Empty unless `secure` is set."""
        self._node = self._start(directory or Path(str(self._temp_dir)), port, secure=secure)

    def _start(self, directory: Path, port: int | None, *, secure: bool) -> Node:
        keys = directory / "keys" if secure else None
        for attempt in range(START_ATTEMPTS):
            try:
                if keys is not None:
                    self.key = str(make_keys(keys, [1]))
                base = port if port is not None else free_base_port()
                return Node(NodeConfig(1, {1: f"tcp://127.0.0.1:{base}"}, directory, keys=keys)).start()
            except AddressInUse:
                # Another process may have taken the port between the check and the bind.
                if port is not None or attempt == START_ATTEMPTS - 1:
                    self._remove_temporary_data()
                    raise
            except BaseException:
                self._remove_temporary_data()
                raise
        raise AssertionError("the last attempt returns or raises")

    def __repr__(self) -> str:
        return f"<Embedded {self.endpoints}>"

    @property
    def endpoints(self) -> str:
        """The value to pass to `lessor.connect`."""
        return self._node.endpoints

    @property
    def failure(self) -> tuple[str, BaseException] | None:
        """The role that failed and its error, or None if nothing has failed."""
        return self._node.failure

    def stop(self) -> None:
        """Stop the service. Idempotent."""
        self._node.stop()
        self._remove_temporary_data()

    def _remove_temporary_data(self) -> None:
        if self._temp_dir is not None and os.getpid() == self._owner_pid:  # a forked child must not delete it
            shutil.rmtree(self._temp_dir, ignore_errors=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def _validate_path(data: Any) -> Path:
    """Convert `data` to a path. Reject "", which is more likely an unset variable than the current directory."""
    try:
        path = os.fspath(data)
        if isinstance(path, str) and path and b"\0" not in os.fsencode(path):
            return Path(path)
    except (TypeError, UnicodeEncodeError):
        pass
    raise BadRequest(f"a node's data directory must be a path, got {data!r:.80}")
