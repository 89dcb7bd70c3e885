"""Loopback ports with keys, for a local directory that cannot hold a socket."""

import _socket
from contextlib import closing
from typing import Final

from ...core.endpoints import LOOPBACK, parse
from ...platforms.fsync import sync_directory, sync_file
from ..security.keys import CLIENT, PRIVATE, Credentials, make_keys, read_client_credentials
from .directory import GROUP_READ, LocalDirectory, UnusableDirectory

PROBE_TIMEOUT_S: Final = 5.0


def prepare_keys(directory: LocalDirectory, node: int) -> None:
    """Create the keys if they are missing."""
    directory.keys.mkdir(mode=0o700, exist_ok=True)  # the umask means nothing on Windows
    existing = set(directory.keys.iterdir())
    client_key = make_keys(directory.keys, [node])
    for path in directory.keys.iterdir():
        if path not in existing:
            with path.open("r+b") as file:
                sync_file(file.fileno())
        directory.share(path, GROUP_READ if path == client_key else 0)
    sync_directory(directory.keys)
    directory.share(directory.keys, GROUP_READ)


def read_key(directory: LocalDirectory) -> Credentials | None:
    path = directory.keys / f"{CLIENT}{PRIVATE}"
    return read_client_credentials(path) if path.exists() else None


def derive_identity(directory: LocalDirectory) -> str:
    """Return the identity of a directory of format 1, which has no file for it, or "" if there are no keys either."""
    key = read_key(directory)
    return "" if key is None else key.public.decode()


def check_endpoint(directory: LocalDirectory, endpoint: str) -> None:
    if not endpoint.startswith(f"tcp://{LOOPBACK}:"):
        raise UnusableDirectory(f"{directory.record_file} names another host; stop the node and delete it")


def probe(endpoint: str) -> None:
    """Raise OSError unless something listens at the endpoint. A node counts this as a failed handshake."""
    with closing(_socket.socket()) as connection:  # never monkey-patched
        connection.settimeout(PROBE_TIMEOUT_S)
        connection.connect(parse(endpoint))
