"""An embedded service: one node in this process, with the same code as a node of a cluster."""

import os
import shutil
import tempfile
from pathlib import Path
from typing import Any, Self

from ..core.errors import BadRequest
from ..transport.ports import AddressInUse, free_base_port
from ..transport.security.keys import make_keys
from .node import Node, NodeConfig

ATTEMPTS = 20


class Embedded:
    """A one-node service in this process; stops, and removes a temporary directory, at the end of `with`."""

    def __init__(self, data: str | Path | None = None, port: int | None = None, *, secure: bool = False) -> None:
        """Start the service.

        Args:
            data: the directory that keeps its state; None for a temporary one.
            port: its base port on the loopback interface; None for a free one.
            secure: encrypt all connections, and accept only clients with the key in the file `key`.

        Raises:
            AddressInUse: the port, or one of the four above it, is taken; or none was given, and none are free.
            StorageFailed: the directory cannot be made, read or written.
            ForeignDatabase, Corrupt: the directory is not usable.
            BadRequest: it is no path, or the port is none.
        """
        given = None if data is None else _checked(data)
        self._process = os.getpid()
        self._temporary = tempfile.mkdtemp(prefix="lessor-") if given is None else None
        self.key = ""
        """The file with the key of its clients: `lessor.connect(node.endpoints, key=node.key)`. "": it uses no keys."""
        self._node = self._start(given or Path(str(self._temporary)), port, secure=secure)

    def _start(self, directory: Path, port: int | None, *, secure: bool) -> Node:
        keys = directory / "keys" if secure else None
        for attempt in range(ATTEMPTS):
            try:
                if keys is not None:
                    self.key = str(make_keys(keys, [1]))
                base = port if port is not None else free_base_port()
                return Node(NodeConfig(1, {1: f"tcp://127.0.0.1:{base}"}, directory, keys=keys)).start()
            except AddressInUse:
                # another process took the port between the check and the bind
                if port is not None or attempt == ATTEMPTS - 1:
                    self._remove()
                    raise
            except BaseException:
                self._remove()
                raise
        raise AssertionError("the last attempt returns or raises")

    def __repr__(self) -> str:
        """Show where to connect."""
        return f"<Embedded {self.endpoints}>"

    @property
    def endpoints(self) -> str:
        """Where to connect: `lessor.connect(node.endpoints)`."""
        return self._node.endpoints

    @property
    def failure(self) -> tuple[str, BaseException] | None:
        """The role that failed, with its error; None if all is well."""
        return self._node.failure

    def stop(self) -> None:
        """Stop the service. May be called twice."""
        self._node.stop()
        self._remove()

    def _remove(self) -> None:
        if self._temporary is not None and os.getpid() == self._process:  # not in the child of a fork
            shutil.rmtree(self._temporary, ignore_errors=True)

    def __enter__(self) -> Self:
        """Return the service itself."""
        return self

    def __exit__(self, *_: object) -> None:
        """Stop the service."""
        self.stop()


def _checked(data: Any) -> Path:
    """Return the path of a directory. Refuse an empty text, which is probably an unset variable, not this directory."""
    try:
        path = os.fspath(data)
        if isinstance(path, str) and path and b"\0" not in os.fsencode(path):
            return Path(path)
    except (TypeError, UnicodeEncodeError):
        pass
    raise BadRequest(f"the directory of a node must be a path, got {data!r:.80}")
