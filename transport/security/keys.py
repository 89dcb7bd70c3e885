"""Key files, and the credentials that clients and nodes authenticate with.

Every key pair has a name. `NAME.key` is private and stays with its owner, and `NAME.pub` is public. All nodes share the
`service` key, which identifies them to clients and to each other. Each node also has its own `node-N` key for outgoing
connections to its peers. Any other name belongs to a client.

A public key file may list several keys, one per line. All are valid, which allows rotation without downtime.

For platforms that offer only variables, a client's key also fits on one line: `lessor-key:NAME:PRIVATE:SERVICE`.
"""

import logging
import os
import re
import stat
import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import field
from itertools import chain, repeat
from pathlib import Path
from typing import Final

import zmq
from zmq.utils import z85

from ...core import limits
from ...core.errors import BadRequest
from ...core.text import KEY_LABEL, decode_file, format_command
from ...core.value import frozen
from ...core.wire.access import AccessRule, Grant
from ...core.wire.validation import KEY_NAME_PATTERN, check_key_name
from ...platforms.users import describe_os_error, get_shared_mode

SERVICE: Final = "service"
CLIENT: Final = "client"
"""The name of the single client key that `make_keys` generates."""
PRIVATE, PUBLIC = ".key", ".pub"

SECRET_VARIABLE: Final = "LESSOR_SECRET"  # noqa: S105 - only its name
SECRET_FILE_VARIABLE: Final = "LESSOR_SECRET_FILE"  # noqa: S105

HIDDEN: Final = "(hidden)"

_KEY_TEXT: Final = re.compile(rf"{KEY_LABEL}:|secret\s+[0-9a-f]{{64}}")
_HEX_KEY: Final = re.compile(r"[0-9a-f]{64}")
_NODE_KEY_NAME: Final = re.compile(r"node-[1-9][0-9]*")

FILE_BYTES_MAX: Final = 64 * 1024

SETTLED_NS: Final = 2_000_000_000
"""A file changed more recently than this is always reread, because coarse timestamps could hide a second change."""

log = logging.getLogger("lessor.transport.keys")


@frozen
class Credentials:
    """The keys that an outgoing connection authenticates with. They are omitted from the repr."""

    name: str
    source: Path | str
    """The file or the setting that they came from."""
    secret: bytes = field(repr=False)
    service_keys: tuple[bytes, ...] = field(repr=False)
    """The service's public keys: the current one and, during a rotation, its successor."""

    @property
    def public(self) -> bytes:
        """The public key, Z85-encoded."""
        return zmq.curve_public(self.secret)

    def to_line(self) -> str:
        """Return everything, including the private key, as one word that needs no quoting."""
        return ":".join([KEY_LABEL, self.name, *map(z85_to_hex, (self.secret, *self.service_keys))])


@frozen
class Identity:
    """The authenticated owner of a key."""

    name: str
    grants: tuple[Grant, ...] | None = None
    """The key's permissions, or None if it has unrestricted access to the port."""
    requests_max: int = field(default=0, compare=False)
    """Requests per second, or 0 for no limit. Excluded from comparisons, so that changing it closes no connections."""


def require_curve() -> None:
    """Raise `BadRequest` if ZeroMQ was built without CURVE support."""
    if not zmq.has("curve"):
        raise BadRequest(
            "keys require CURVE, which this build of ZeroMQ lacks; install a wheel: "
            "pip install --force-reinstall --only-binary=pyzmq pyzmq"
        )


def node_key_name(node: int) -> str:
    return f"node-{node}"


def is_client_name(name: str) -> bool:
    return name != SERVICE and _NODE_KEY_NAME.fullmatch(name) is None


def generate_credentials(name: str, service_keys: tuple[bytes, ...] = ()) -> Credentials:
    """Generate a key pair in memory. Raise `BadRequest` if the name is invalid."""
    require_curve()
    check_key_name(name)
    return Credentials(name, "", zmq.curve_keypair()[1], service_keys)


def make_key(directory: Path, name: str, *, services: Sequence[str] = (), replace: bool = False) -> tuple[Path, str]:
    """Generate a key pair and write its files. Return the path of the private file, and the public key.

    Args:
        directory: where to write the files. It is created if necessary.
        name: the name of the key.
        services: the service's public keys. Defaults to those in `directory`.
        replace: rotate an existing key. Its old public keys remain valid until their lines are deleted.

    Raises:
        BadRequest: the name or a key is invalid, the key already exists, or there is no service key.
        OSError: a file cannot be written.
    """
    credentials = generate_credentials(name)
    private_path, public_path = directory / f"{name}{PRIVATE}", directory / f"{name}{PUBLIC}"
    if not replace and (os.path.lexists(private_path) or os.path.lexists(public_path)):
        raise BadRequest(
            f"{directory} already has a key named {name!r}; --replace generates a new one and keeps the old one valid"
        )
    trusted_keys = [validate_key(key, "the service's public key") for key in services]
    if name != SERVICE and not trusted_keys:
        trusted_keys = read_service_keys(directory)[0]
        if not trusted_keys:
            raise BadRequest(
                f"{directory} has no service key; create it first with `{_recommend_new_key(directory, SERVICE)}`, or "
                "pass its public key with --service"
            )
    public, secret = z85_to_hex(credentials.public), z85_to_hex(credentials.secret)
    lines = [f"# The private key of {name}. Anyone who can read this file can act as {name}.", f"name {name}"]
    lines += [f"secret {secret}", *(f"service {key}" for key in trusted_keys if name != SERVICE)]
    for path in (private_path, public_path):
        if path.exists() and not path.is_file():
            raise BadRequest(f"{path} is not a regular file; remove it, or choose another name")
    old_keys = read_public(public_path) if public_path.exists() else []
    directory.mkdir(parents=True, exist_ok=True)
    _write_atomically(private_path, lines, 0o600)
    _write_atomically(public_path, [public, *old_keys], 0o644)
    return private_path, public


def _recommend_new_key(directory: Path | str, *names: str) -> str:
    return format_command("keys new", *names, keys=str(directory))


def read_service_keys(directory: Path) -> tuple[list[str], str]:
    """Return the service keys that a new key should trust, and a warning if the public file is out of date.

    The private file takes precedence, because after a rotation the public file may still list only the retired key.

    Raises:
        BadRequest: the public file is invalid.
    """
    private_path, public_path = directory / f"{SERVICE}{PRIVATE}", directory / f"{SERVICE}{PUBLIC}"
    public_keys = read_public(public_path) if public_path.is_file() else []
    try:
        current = z85_to_hex(read_private(private_path).public) if private_path.is_file() else ""
    except BadRequest:  # generating keys does not require access to the private file
        current = ""
    if not current or current in public_keys:
        return public_keys, ""
    warning = f"{public_path} does not match {private_path}; replace its contents with {current}"
    return [current], warning if public_keys else ""


def make_keys(directory: Path, nodes: Iterable[int]) -> Path:
    """Generate any missing keys for a cluster and one client. Return the path of the client's private file."""
    for name in (SERVICE, *map(node_key_name, nodes), CLIENT):
        if not (directory / f"{name}{PUBLIC}").exists():  # the public file is written last
            make_key(directory, name, replace=True)
    return (directory / f"{CLIENT}{PRIVATE}").absolute()


def read_private(path: Path) -> Credentials:
    """Read a private key file. Raise `BadRequest` if it is unreadable, malformed or world-readable."""
    require_curve()
    if path.suffix == PUBLIC:  # checked first, or the error would be about the file's permissions instead
        raise BadRequest(f"{path} is a public key; use the private key, {path.with_suffix(PRIVATE)}")
    malformed = f"{path} is not a private key file written by `lessor keys new`"
    return _parse_private(_read_lines(path, private=True), path, malformed)


def parse_key_text(text: str, source: str) -> Credentials:
    """Parse a key line, or the text of a client's key file. Raise `BadRequest` if it is malformed."""
    require_curve()
    malformed = f"the key in {source} is malformed; set it to the line that `lessor keys issue` printed, without quotes"
    credentials = _parse_private(_split_lines(text), source, malformed)
    if not credentials.service_keys:
        raise BadRequest(malformed)
    return credentials


def is_key_text(text: str) -> bool:
    """Return whether a setting holds a private key itself, even a mangled one, rather than the path of its file."""
    return _KEY_TEXT.search(text) is not None


def redact(setting: Path | str) -> str:
    """Return a path for display, unless no part of it exists and it could be a misplaced key or secret."""
    text = given = str(setting)
    with suppress(OSError):  # the caller may have made it absolute, which proves nothing
        given = text.removeprefix(f"{Path.cwd()}{os.sep}")
    exists = any(os.path.lexists(part) for part in (Path(given), *Path(given).parents) if part.name)
    is_path = exists or text.endswith((PRIVATE, PUBLIC)) or len(given) < limits.SECRET_CHARACTERS_MIN
    return text if is_path and not is_key_text(text) else HIDDEN


def _parse_private(lines: Sequence[str], source: Path | str, malformed: str) -> Credentials:
    if len(lines) == 1 and lines[0].startswith(f"{KEY_LABEL}:"):
        parts = lines[0].split(":")[1:]
        if not all(map(is_key, parts[1:])):
            raise BadRequest(malformed)
        lines = list(map("{} {}".format, chain(("name", "secret"), repeat(SERVICE)), parts, strict=False))
    fields: dict[str, list[str]] = {"name": [], "secret": [], SERVICE: []}
    for line in lines:
        label, _, value = line.partition(" ")
        if label not in fields:
            raise BadRequest(malformed)
        fields[label].append(value)
    if len(fields["name"]) != 1 or len(fields["secret"]) != 1 or KEY_NAME_PATTERN.fullmatch(fields["name"][0]) is None:
        raise BadRequest(malformed)
    secret, *trusted_keys = (
        z85.encode(bytes.fromhex(validate_key(key, f"each key in {source}")))
        for key in (*fields["secret"], *fields[SERVICE])
    )
    return Credentials(fields["name"][0], source, secret, tuple(trusted_keys))


def read_client_credentials(path: Path) -> Credentials:
    """Read a private key file for outgoing connections. Unlike `read_private`, require the service's public key."""
    credentials = read_private(path)
    if not credentials.service_keys:
        raise BadRequest(f"{path} lacks the service's public key, so it cannot be used to connect")
    return credentials


class Keyring:
    """The keys that a node uses and accepts: its configured ones, and those in the replicated state. Thread-safe.

    A client whose key is configured has unrestricted access, just like the operator who configured it.
    """

    def __init__(self, source: Path | str, service_secret: bytes, own: Credentials, names: dict[str, str]) -> None:
        self.source = source
        self.service_secret = service_secret
        self.credentials = own
        self._names = names  # public key -> name, for the configured keys
        self._rules: Mapping[str, AccessRule] = {}
        self._identities: dict[str, Identity] = {}  # public key -> identity, from the replicated state
        self.revocations = 0
        """How many times keys have been revoked or their grants changed."""

    def require_member_keys(self, members: Iterable[int], *, has_state: bool = False) -> None:
        """Raise `BadRequest` if any member's public key is missing.

        If the node already has state, a missing key is only logged. The member may have been removed while this node
        was down, and this node has to run to find that out. The other members may also need this node for a quorum.
        """
        for member in members:
            if not self.has_node_key(member):
                problem = f"{self.source} has no public key for node {member}{self._advise_missing_key(member)}"
                if not has_state:
                    raise BadRequest(problem)
                log.warning("%s unless that node was removed", problem)

    def has_node_key(self, node: int) -> bool:
        return node_key_name(node) in self._names.values()

    def identify(self, public: str, *, client: bool) -> Identity | None:
        """Return the owner of a public key, or None if it may not connect. `client` selects client or peer ports."""
        name = self._names.get(public, "")
        if name and is_client_name(name) == client:
            return Identity(name)
        return self._identities.get(public) if client and not name else None

    def apply_rules(self, rules: Mapping[str, AccessRule]) -> None:
        """Replace the keys that come from the replicated state with those in `rules`."""
        if rules is self._rules:
            return
        previous, self._rules = self._identities, rules
        self._identities = {
            z85.encode(key).decode(): Identity(name, rule.grants, rule.quota.requests)
            for name, rule in rules.items()
            for key in rule.keys
        }
        if any(self._identities.get(key) != identity for key, identity in previous.items()):
            self.revocations += 1
        for key in self._names.keys() & (previous.keys() | self._identities.keys()):
            if previous.get(key) != self._identities.get(key):
                self._warn_full_access(self._names[key])

    def refresh(self) -> None:
        """Reload the configured keys, if they can change."""

    def _advise_missing_key(self, member: int) -> str:  # noqa: ARG002 - needed by the subclass
        return f"; use a node ID of at most {limits.SECRET_NODE_ID_MAX}"

    def _warn_full_access(self, name: str) -> None:
        log.warning("the key of %r from %s has full access regardless of `lessor keys`", name, self.source)


class KeyDirectory(Keyring):
    """A keyring whose configured keys are files, which may change while the node runs."""

    def __init__(self, path: Path, node: int, members: Sequence[int] = ()) -> None:
        """Load the directory. If `members` are already known, require their public keys too.

        Raises:
            BadRequest: a required key is missing or invalid. The message says how to create it.
        """
        self.path = path
        if not path.is_dir():
            command = _recommend_new_key("DIR" if redact(path) == HIDDEN else path, SERVICE, node_key_name(node))
            raise BadRequest(f"{redact(path)} is not a key directory; create one with `{command}`")
        missing = [name for name in (SERVICE, node_key_name(node)) if not (path / f"{name}{PRIVATE}").exists()]
        if missing:
            command = _recommend_new_key(path, *missing)
            raise BadRequest(f"{path} has no private key {missing[0]!r}; create it with `{command}`")
        service = read_private(path / f"{SERVICE}{PRIVATE}")
        super().__init__(path, service.secret, read_client_credentials(path / f"{node_key_name(node)}{PRIVATE}"), {})
        self._refresh_lock = threading.Lock()  # keeps a stale scan from overwriting a newer one and reviving a key
        self._files: dict[Path, _PublicFile] = {}
        self._problems: set[str] = set()  # each is logged only once for as long as it persists
        self._scan_files()
        self.require_member_keys(members)
        self._warn_about_mismatches(service)

    def _advise_missing_key(self, member: int) -> str:
        return f" ({node_key_name(member)}{PUBLIC}); copy it there"

    def _warn_full_access(self, name: str) -> None:
        file = self.path / f"{name}{PUBLIC}"
        log.warning("the key in %s has full access regardless of `lessor keys`; delete that file", file)

    def _warn_about_mismatches(self, service: Credentials) -> None:
        """Log mismatches left by an incomplete key rotation. They are not fatal: peers may have different files."""
        own = self.credentials
        with suppress(BadRequest):  # the node itself does not need the service's public file
            if warning := read_service_keys(self.path)[1]:
                log.warning("%s", warning)
        if service.public not in own.service_keys:
            log.warning(
                "%s lacks the line `%s %s`, so this node cannot connect to nodes that use the same %s",
                *(own.source, SERVICE, z85_to_hex(service.public), f"{SERVICE}{PRIVATE}"),
            )
        if own.name in self._names.values() and self._names.get(own.public.decode()) != own.name:
            log.warning("%s%s does not match %s, so other nodes may refuse this one", own.name, PUBLIC, own.source)

    def refresh(self) -> None:
        """Reload public files that have changed or were invalid. An invalid file is logged and its keys are ignored."""
        with self._refresh_lock:
            if self._scan_files():
                log.info("reloaded the keys in %s (%d accepted)", self.path, len(self._names))

    def _scan_files(self) -> bool:
        """Load each public file independently of the others. Return whether the accepted keys have changed."""
        problems = []
        try:
            paths = sorted(path for path in self.path.iterdir() if path.suffix == PUBLIC and path.stem != SERVICE)
        except OSError as error:  # running out of descriptors must neither revoke known keys nor delay a revocation
            problems.append(f"cannot scan {self.path} for new keys: {error.strerror}")
            paths = list(self._files)
        files: dict[Path, _PublicFile] = {}
        names: dict[str, str] = {}
        for path in paths:
            try:
                files[path] = _read_if_changed(path, self._files.get(path))
            except BadRequest as error:
                problems.append(f"{error}; its keys are not accepted")
                continue
            for key in files[path].keys:
                if (owner := names.get(key, path.stem)) != path.stem:
                    problems.append(f"{path} shares a key with {owner}{PUBLIC}; it stays valid until both are deleted")
                if is_client_name(owner) or not is_client_name(path.stem):  # a stray copy must not lock a node out
                    owner = path.stem
                names[key] = owner
        for problem in problems:
            if problem not in self._problems:
                log.warning("%s", problem)
        previous, self._names, self._files, self._problems = self._names, names, files, set(problems)
        if any(names.get(key) != name for key, name in previous.items()):
            self.revocations += 1
        return names != previous


@frozen
class _PublicFile:
    """A cached public key file."""

    keys: tuple[str, ...]
    """The public keys, Z85-encoded."""
    fingerprint: tuple[int, ...]
    """Changes when the file is written or replaced, or its permissions change."""
    is_settled: bool
    """Whether the file was old enough when read for any later change to alter its fingerprint (see `SETTLED_NS`)."""


def _read_if_changed(path: Path, cached: _PublicFile | None) -> _PublicFile:
    name, max_bytes = os.fsencode(path.stem), limits.KEY_NAME_BYTES_MAX
    if len(name) > max_bytes or name.decode(errors="replace") != path.stem:
        # Commands carry the key's name, and no node could decode a command containing this one.
        raise BadRequest(f"the key name in {str(path)!r} must be at most {max_bytes} bytes in UTF-8; rename the file")
    try:
        info = path.stat()
    except OSError as error:
        is_dangling = isinstance(error, FileNotFoundError) and os.path.lexists(path)
        reason = "it is a broken symlink" if is_dangling else error.strerror
        raise BadRequest(f"cannot read the key {path}: {reason}") from None
    if not stat.S_ISREG(info.st_mode):  # opening a FIFO would block the node
        raise BadRequest(f"{path} is not a regular file")
    fingerprint = (info.st_dev, info.st_ino, info.st_size, info.st_mtime_ns, info.st_ctime_ns)
    if cached is not None and cached.fingerprint != fingerprint:
        cached = None
    if cached is not None and cached.is_settled:
        return cached
    is_settled = abs(time.time_ns() - info.st_ctime_ns) > SETTLED_NS
    try:
        keys = tuple(z85.encode(bytes.fromhex(key)).decode() for key in read_public(path))
    except BadRequest as error:
        if cached is not None and isinstance(error.__context__, OSError):
            return cached
        raise
    return _PublicFile(keys, fingerprint, is_settled)


def z85_to_hex(key: bytes) -> str:
    """Convert a key from ZeroMQ's encoding to the one used in key files."""
    return z85.decode(key).hex()


def read_public(path: Path, *, accept_line: bool = False) -> list[str]:
    """Return the keys in a public key file. Raise `BadRequest` if it is unreadable or malformed.

    With `accept_line`, the file may hold a private key's line instead.
    """
    lines = _read_lines(path, private=False)
    if accept_line and len(lines) == 1 and is_key_text(lines[0]):
        return [z85_to_hex(parse_key_text(lines[0], str(path)).public)]
    return [validate_key(line, f"each line of {path}") for line in lines]


def is_key(text: str) -> bool:
    """Return whether `text` is a key in the hexadecimal form used in key files."""
    return _HEX_KEY.fullmatch(text) is not None


def validate_key(text: str, description: str) -> str:
    """Return `text` if it is a valid key, or raise `BadRequest`."""
    if not is_key(text):
        # Do not echo the text, which may be a secret.
        raise BadRequest(f"{description} must be 64 lowercase hexadecimal digits")
    return text


def _read_lines(path: Path, *, private: bool) -> list[str]:
    """Return a key file's lines, skipping blank lines and comments."""
    try:
        with path.open("rb") as file:
            if private:
                check_mode(path, os.fstat(file.fileno()).st_mode, "private key")
            content = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise BadRequest(f"cannot read the key {redact(path)}: {describe_os_error(error)}") from None
    lines = _split_lines(decode_file(content, "replace"))
    if len(content) > FILE_BYTES_MAX or not all(map(str.isascii, lines)):
        raise BadRequest(f"{path} is not a key file written by `lessor keys new`")
    return lines


def _split_lines(text: str) -> list[str]:
    lines = [" ".join(line.split()) for line in text.split("\n")]
    return [line for line in lines if line and not line.startswith("#")]


def check_mode(path: Path, mode: int, description: str) -> None:
    """Raise `BadRequest` if a file that holds a secret is world-readable, and warn if it is group-readable."""
    mode = get_shared_mode(mode)
    if mode & stat.S_IROTH:
        raise BadRequest(f"the {description} {path} is world-readable; run: chmod 600 {path}")
    if mode & stat.S_IRGRP:  # not an error, because Kubernetes mounts secrets this way for non-root containers
        log.warning("the %s %s is readable by its group", description, path)


def _write_atomically(path: Path, lines: Sequence[str], mode: int) -> None:
    """Replace a file atomically, creating it with `mode` from the start. Symlinks are followed, not replaced."""
    path = Path(os.path.realpath(path))
    temp_path = path.with_name(f".{path.name}.{os.getpid()}")
    temp_path.unlink(missing_ok=True)
    with os.fdopen(os.open(temp_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "w", encoding="ascii") as file:
        file.write("\n".join([*lines, ""]))
    temp_path.replace(path)
