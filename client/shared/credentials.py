"""Loads a client's key from an explicit path or from the environment."""

import os
from pathlib import Path
from typing import TypeAlias

from ...transport.security.keys import Credentials, read_client_credentials
from ..errors import BadRequest
from ..normalization import normalize
from .settings import KEY_VARIABLE

KeyFile: TypeAlias = str | os.PathLike[str] | None


def load_credentials(key: KeyFile = None) -> Credentials | None:
    """Load the client's private key file, raising BadRequest if it is unusable. Return None if there is no key."""
    path = find_key_file(key)
    return read_client_credentials(Path(path)) if path else None


def find_key_file(key: KeyFile) -> str:
    """Return the absolute path of the key file, or "" for no key. If `key` is None, use LESSOR_KEY."""
    source: object = os.environ.get(KEY_VARIABLE, "") if key is None else key
    path = os.fspath(source) if isinstance(source, os.PathLike) else normalize(source)
    if not isinstance(path, str) or "\0" in path:  # do not echo the value: it may be the secret key itself
        raise BadRequest("key must be the path of a private key file, as created by `lessor keys new`")
    return path and str(Path(path).absolute())
