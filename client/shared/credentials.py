"""Finds the key of a client: the one that it was given, or that of the environment."""

import os
from pathlib import Path
from typing import Final, TypeAlias

from ...transport.security.keys import Credentials, read_client
from ..errors import BadRequest
from ..plain import plain

KEY: Final = "LESSOR_KEY"
"""The environment variable that names the file with the client's private key."""

KeyFile: TypeAlias = str | os.PathLike[str] | None


def credentials_of(key: KeyFile = None) -> Credentials | None:
    """Return what a client proves itself with, None if it has no key.

    Args:
        key: the file with its private key; None: the one that LESSOR_KEY names; an empty text: none.

    Raises:
        BadRequest: the file cannot be used; the message says why.
    """
    given: object = os.environ.get(KEY, "") if key is None else key
    path = os.fspath(given) if isinstance(given, os.PathLike) else plain(given)
    if not isinstance(path, str) or "\0" in path:  # without its text, which may be the key itself
        raise BadRequest("a key is the path of its private file, as `lessor keys new` writes it")
    return read_client(Path(path).absolute()) if path else None
