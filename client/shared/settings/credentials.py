"""Loads a client's key from its argument or from the environment."""

import os
from pathlib import Path

from ....transport.security.keys import (
    SECRET_FILE_VARIABLE,
    SECRET_VARIABLE,
    Credentials,
    is_key_text,
    parse_key_text,
    read_client_credentials,
    redact,
)
from ...errors import BadRequest
from ...normalization import normalize
from .location import KEY_VARIABLE, WITHHELD_KEY
lazy from ....transport.security.secret import OPERATOR, find_secret

type KeyFile = str | os.PathLike[str] | None


def load_credentials(key: KeyFile = None) -> Credentials | None:
    """Load the given key, or else the one in LESSOR_KEY, or else the secret's. Return None if there is none.

    An empty `key` means no key, whatever the environment says. Raise `BadRequest` if the key is unusable.
    """
    text = find_key(key)
    if text is None:
        return _derive_credentials()
    source = KEY_VARIABLE if text == os.environ.get(KEY_VARIABLE) else "the key argument"
    if is_key_text(text):
        return parse_key_text(text, source)
    if text and redact(text) != text:
        raise BadRequest(
            f"{source} must be the line that `lessor keys issue` printed, or the path of a key file that exists; "
            f"the shared secret belongs in {SECRET_VARIABLE}"
        )
    return read_client_credentials(Path(text)) if text else None


def find_key(key: KeyFile) -> str | None:
    """Return the key itself, the absolute path of its file, "" for no key, or None to use the secret, if any."""
    source: object = os.environ.get(KEY_VARIABLE) or None if key in (None, WITHHELD_KEY) else key
    if source is None and key is not None:
        raise BadRequest(f"the process that sent this function does not send its key; set {KEY_VARIABLE} here too")
    if source is None:
        return None
    text = os.fspath(source) if isinstance(source, os.PathLike) else normalize(source)
    if not isinstance(text, str) or "\0" in text:  # do not echo the value: it may be the secret key itself
        raise BadRequest("key must be the line that `lessor keys issue` printed, or the path of a private key file")
    return str(Path(text).absolute()) if text and redact(text) == text else text


def _derive_credentials() -> Credentials | None:
    if not (os.environ.get(SECRET_VARIABLE) or os.environ.get(SECRET_FILE_VARIABLE)):
        return None
    secret = find_secret()
    return secret.derive_credentials(OPERATOR) if secret else None
