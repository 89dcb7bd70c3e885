"""The shared secret, from which the service, node and operator keys are derived.

The secret only replaces the key files: the keys that it yields are used and checked exactly like theirs. Releases must
agree on the derivation, or a rolling upgrade would split the cluster.
"""

import hmac
import logging
import os
import re
import stat
from dataclasses import field
from functools import lru_cache
from pathlib import Path
from typing import Final

import zmq
from zmq.utils import z85

from ...core import limits
from ...core.errors import BadRequest
from ...core.text import decode_file
from ...core.value import frozen
from ...platforms.users import describe_os_error, get_shared_mode
from .keys import (
    FILE_BYTES_MAX,
    SECRET_FILE_VARIABLE,
    SECRET_VARIABLE,
    SERVICE,
    Credentials,
    Keyring,
    is_key_text,
    node_key_name,
    redact,
    require_curve,
)

OPERATOR: Final = "operator"
"""The key name of every client that has the secret."""

GENERATE_COMMAND: Final = f"export {SECRET_VARIABLE}=$(openssl rand -hex 32)"

_UNEXPANDED: Final = re.compile(r"\$[A-Z_][A-Z0-9_]*|\$\{.*\}|\$\(.*\)|\$?\{\{.*\}\}|`.*`")

_COMMENT_MARKERS: Final = ("#", ";", "//", "/*", "--", "<!--")

_SALT: Final = b"lessor keys 1"

log = logging.getLogger("lessor.transport.keys")


@frozen
class Secret:
    """One value or, during a rotation, two. The keys of the first are used, and those of both are accepted."""

    source: str
    """The variable that it came from."""
    values: tuple[bytes, ...] = field(repr=False)

    def derive_credentials(self, name: str) -> Credentials:
        return Credentials(name, self.source, derive_key(self.values[0], name), self._derive_public_keys(SERVICE))

    def derive_keyring(self, node: int) -> Keyring:
        """Return a node's keys. A public key does not reveal its node ID, so those of all possible peers are listed."""
        names = [OPERATOR, *map(node_key_name, range(1, limits.SECRET_NODE_ID_MAX + 1))]
        return Keyring(
            self.source,
            derive_key(self.values[0], SERVICE),
            self.derive_credentials(node_key_name(node)),
            {key.decode(): name for name in names for key in self._derive_public_keys(name)},
        )

    def _derive_public_keys(self, name: str) -> tuple[bytes, ...]:
        return tuple([zmq.curve_public(derive_key(value, name)) for value in self.values])


def derive_key(secret: bytes, name: str) -> bytes:
    """Return the Z85-encoded private key of `name`: the first block of HKDF-SHA256 (RFC 5869), with `name` as info."""
    pseudorandom_key = hmac.digest(_SALT, secret, "sha256")
    return z85.encode(hmac.digest(pseudorandom_key, name.encode() + b"\1", "sha256"))


def find_secret() -> Secret | None:
    """Return the secret that the environment provides, if any. Raise `BadRequest` if it is unusable."""
    text, path = os.environ.get(SECRET_VARIABLE, ""), os.environ.get(SECRET_FILE_VARIABLE, "")
    if text and path:
        raise BadRequest(f"both {SECRET_VARIABLE} and {SECRET_FILE_VARIABLE} are set; unset one of them")
    if path:
        return parse_secret(_read_file(path), SECRET_FILE_VARIABLE)
    return parse_secret(text, SECRET_VARIABLE) if text else None


def find_node_keys(directory: Path | None) -> Path | Secret | None:
    """Return where a node gets its keys: the given directory or the secret. None means no authentication."""
    secret = find_secret()
    if secret is not None and directory is not None:
        raise BadRequest(f"a node takes its keys from either {secret.source} or --keys, but both are set; remove one")
    return secret or directory


def parse_secret(text: str, source: str) -> Secret:
    """Split `text` at commas and line breaks. The errors never repeat any of it."""
    require_curve()
    if is_key_text(text):
        raise BadRequest(f"{source} holds a client's key, not the secret; put the key in LESSOR_KEY instead")
    for number, line in enumerate(text.split("\n"), start=1):
        if _has_comment(line):  # skipping it would change the keys of a cluster that already uses it as a secret
            raise BadRequest(
                f"line {number} of the secret in {source} has a comment, which would be a secret that anyone can "
                "guess; delete the comment. If a cluster already runs with it, its keys may derive from the comment, "
                "so first move that below the secret, and restart everything with the release that it runs"
            )
    values = [value for part in re.split("[,\n]", text) if (value := part.strip())]
    shortest, minimum = min(map(len, values), default=0), limits.SECRET_CHARACTERS_MIN
    if mistake := next(filter(None, map(_describe_mistake, [text.strip(), *values] if values else [])), ""):
        raise BadRequest(f"{source} {mistake}")
    if len(values) > limits.SECRET_VALUES_MAX:
        problem = f"may have two values during a rotation, but it has {len(values)}, separated by commas or line breaks"
    elif shortest >= minimum:
        return Secret(source, tuple([value.encode(errors="surrogateescape") for value in dict.fromkeys(values)]))
    elif len(values) > 1:
        problem = f"has two values, separated by a comma or a line break, and each needs at least {minimum} characters"
    else:
        problem = f"must have at least {minimum} characters to resist guessing, but it has {shortest}"
    raise BadRequest(f"the secret in {source} {problem}; use the cluster's, or generate one: {GENERATE_COMMAND}")


def _has_comment(line: str) -> bool:
    """Return whether a value starts like a comment, and is prose or a ruler rather than a random secret.

    Spaces around a comma do not count, because the comma may separate the two secrets of a rotation.
    """
    values = [part.strip() for part in line.replace("\ufeff", "").split(",")]  # a variable may retain a file's BOM
    return any(
        value.startswith(_COMMENT_MARKERS)
        and (not any(map(str.isalnum, value)) or any(len(rest.split()) > 1 for rest in values[index:]))
        for index, value in enumerate(values)
    )


def _describe_mistake(value: str) -> str:
    """Return what is wrong with a value that only stands for a secret. It would work, but could be guessed."""
    if _UNEXPANDED.fullmatch(value):
        return "holds a command or a variable that no shell has expanded; put the result there instead"
    if value[0] == value[-1] and value[0] in "\"'":
        return "includes quotes, which `docker run --env-file` does not remove; delete them"
    if Path(value).is_absolute() and any(os.path.lexists(parent) for parent in Path(value).parents if parent.name):
        return f"holds a path; put the secret itself there, or the path in {SECRET_FILE_VARIABLE}"
    return ""


def _read_file(path: str) -> str:
    description = f"{SECRET_FILE_VARIABLE}, {redact(path)}"
    try:
        with Path(path).open("rb") as file:
            mode, content = os.fstat(file.fileno()).st_mode, file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise BadRequest(f"cannot read the file in {description}: {describe_os_error(error)}") from None
    text = decode_file(content, "replace")
    if len(content) > FILE_BYTES_MAX or "\ufffd" in text:
        raise BadRequest(f"the file in {description}, must be short text; write it with: openssl rand -hex 32")
    if get_shared_mode(mode) & stat.S_IROTH:  # not an error, because Docker mounts secrets this way
        _warn_world_readable(path)
    return text


@lru_cache(1)  # once, not for every client
def _warn_world_readable(path: str) -> None:
    log.warning("the secret in %s is world-readable; unless this is a container, run: chmod 600 %s", path, path)
