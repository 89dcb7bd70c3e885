"""Keys: the files in which they are kept, and what a client or node proves itself with.

Every key has a name. `NAME.key` is private and stays with its owner; `NAME.pub` is public. All nodes share the key
`service`, by which clients and other nodes know them. Each node also has its own key `node-N`, for its connections to
other nodes. Any other name is a client's.

A public file may have several keys, one a line. All of them are valid, so a key can be replaced without a stop.
"""

import logging
import os
import re
import stat
import sys
import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import field
from pathlib import Path
from typing import Final

import zmq
from zmq.utils import z85

from ...core import limits
from ...core.errors import BadRequest
from ...core.value import frozen
from ...core.wire.access import AccessRule, Grant
from ...core.wire.validation import KEY_NAME as NAME

SERVICE: Final = "service"
CLIENT: Final = "client"
"""The name of the only client's key in a cluster that was started with its keys."""
PRIVATE, PUBLIC = ".key", ".pub"

_KEY: Final = re.compile(r"[0-9a-f]{64}")
_NODE: Final = re.compile(r"node-[1-9][0-9]*")

FILE_BYTES_MAX: Final = 64 * 1024
"""The longest file with keys that is read."""

SETTLED_NS: Final = 2_000_000_000
"""A file that changed more recently is read every time: a second change might not show in its coarse time stamps."""

log = logging.getLogger("lessor.transport.keys")


@frozen
class Credentials:
    """What a connection proves itself with. Its text shows no key."""

    name: str
    path: Path
    secret: bytes = field(repr=False)
    services: tuple[bytes, ...] = field(repr=False)
    """The public keys of the service: the present one, and perhaps the one that replaces it."""

    @property
    def public(self) -> bytes:
        """The public key, in the form of ZeroMQ."""
        return zmq.curve_public(self.secret)


@frozen
class Identity:
    """Whose key a connection has. Without `grants` it may do everything that its port is for.

    `requests_max`: how many requests a second it may send, 0 for any number.
    """

    name: str
    grants: tuple[Grant, ...] | None = None
    requests_max: int = field(default=0, compare=False)  # connections stay open when only this changes


def need_curve() -> None:
    """Check that ZeroMQ can encrypt.

    Raises:
        BadRequest: it was built without.
    """
    if not zmq.has("curve"):
        raise BadRequest(
            "keys need CURVE, which this ZeroMQ was built without; install a wheel: "
            "pip install --force-reinstall --only-binary=pyzmq pyzmq"
        )


def node_name(node: int) -> str:
    """Return the name of a node's own key."""
    return f"node-{node}"


def is_client(name: str) -> bool:
    """Return whether a key with this name belongs to a client."""
    return name != SERVICE and _NODE.fullmatch(name) is None


def make_key(directory: Path, name: str, *, services: Sequence[str] = (), replace: bool = False) -> tuple[Path, str]:
    """Write the files of a new key, and return the private one's path and the public key.

    Args:
        directory: where to write them; it is made if it does not exist.
        name: of the key.
        services: the public keys of the service; none: those in the directory.
        replace: the key exists and is to be replaced. Its former public keys stay valid until their lines are deleted.

    Raises:
        BadRequest: the name or a key is invalid, the key exists, or there is no key of the service.
        OSError: a file cannot be written.
    """
    need_curve()
    if NAME.fullmatch(name) is None:
        raise BadRequest(
            "the name of a key must have 1 to 64 letters, digits and ._@-, and start with a letter or digit, "
            f"got {name!r:.80}"
        )
    private, public = directory / f"{name}{PRIVATE}", directory / f"{name}{PUBLIC}"
    if not replace and (os.path.lexists(private) or os.path.lexists(public)):
        raise BadRequest(f"{directory} has a key {name!r}; --replace makes a new one, and the old one stays valid")
    known = [checked(key, "the service's public key") for key in services]
    if name != SERVICE and not known:
        known = service_keys(directory)[0]
        if not known:
            raise BadRequest(
                f"{directory} has no key of the service; make it first with `lessor keys new {SERVICE}`, or give its "
                "public key with --service"
            )
    own, secret = map(_text_of, zmq.curve_keypair())
    lines = [f"# The private key of {name}. Whoever can read this file can act as {name}.", f"name {name}"]
    lines += [f"secret {secret}", *(f"service {key}" for key in known if name != SERVICE)]
    for path in (private, public):
        if path.exists() and not path.is_file():
            raise BadRequest(f"{path} is not a regular file; remove it, or choose another name")
    earlier = read_public(public) if public.exists() else []
    directory.mkdir(parents=True, exist_ok=True)
    _write(private, lines, 0o600)
    _write(public, [own, *earlier], 0o644)
    return private, own


def service_keys(directory: Path) -> tuple[list[str], str]:
    """Return the public keys of the service that a new key should trust, and a warning if the public file is outdated.

    The private file decides: after a rotation, the public one may still have only the retired key.

    Raises:
        BadRequest: the public file is invalid.
    """
    private, public = directory / f"{SERVICE}{PRIVATE}", directory / f"{SERVICE}{PUBLIC}"
    listed = read_public(public) if public.is_file() else []
    try:
        current = _text_of(read_private(private).public) if private.is_file() else ""
    except BadRequest:  # whoever makes keys need not be able to read it
        current = ""
    if not current or current in listed:
        return listed, ""
    return [current], f"{public} does not match {private}; replace its contents with {current}" if listed else ""


def make_keys(directory: Path, nodes: Iterable[int]) -> Path:
    """Make the keys of a whole cluster and of one client, unless they exist. Return the private file of the client.

    Raises:
        BadRequest, OSError: as `make_key`.
    """
    for name in (SERVICE, *map(node_name, nodes), CLIENT):
        if not (directory / f"{name}{PUBLIC}").exists():  # which is written last
            make_key(directory, name, replace=True)
    return (directory / f"{CLIENT}{PRIVATE}").absolute()


def read_private(path: Path) -> Credentials:
    """Read a private file.

    Raises:
        BadRequest: it cannot be read, is not such a file, or others can read it.
    """
    need_curve()
    fields: dict[str, list[str]] = {"name": [], "secret": [], SERVICE: []}
    for line in _lines(path, private=True):
        word, _, value = line.partition(" ")
        if word not in fields:
            raise BadRequest(f"{path} is not a private key of lessor, as `lessor keys new` writes it")
        fields[word].append(value.strip())
    if len(fields["name"]) != 1 or len(fields["secret"]) != 1 or NAME.fullmatch(fields["name"][0]) is None:
        raise BadRequest(f"{path} is not a private key of lessor, as `lessor keys new` writes it")
    secret, *services = (
        z85.encode(bytes.fromhex(checked(key, f"each key in {path}"))) for key in (*fields["secret"], *fields[SERVICE])
    )
    return Credentials(fields["name"][0], path, secret, tuple(services))


def read_client(path: Path) -> Credentials:
    """Read the private file of a client.

    Raises:
        BadRequest: as `read_private`, or it lacks the public key of the service.
    """
    found = read_private(path)
    if not found.services:
        raise BadRequest(f"{path} has no public key of the service, so it cannot be used to connect")
    return found


class KeyDirectory:
    """The keys that a node uses and accepts: those in files, and those of the replicated state. Any thread may ask.

    Clients whose keys are in files may do everything, as the operator who put them there.
    """

    def __init__(self, path: Path, node: int, members: Sequence[int] = ()) -> None:
        """Read the directory. `members` are for `require`, if they are known already.

        Raises:
            BadRequest: a key that the node needs is missing or invalid; the text says how to make it.
        """
        self.path = path
        if not path.is_dir():
            raise BadRequest(f"{path} is not a directory of keys; `lessor keys new {SERVICE}` makes one")
        missing = [name for name in (SERVICE, node_name(node)) if not (path / f"{name}{PRIVATE}").exists()]
        if missing:
            raise BadRequest(f"{path} has no private key {missing[0]!r}; make it with `lessor keys new {missing[0]}`")
        service = read_private(path / f"{SERVICE}{PRIVATE}")
        self.service = service.secret
        self.credentials = read_client(path / f"{node_name(node)}{PRIVATE}")
        self._refreshing = threading.Lock()  # or an older result could replace a newer one, and revive a key
        self._files: dict[Path, _PublicFile] = {}
        self._problems: set[str] = set()  # each is logged once, until it is fixed
        self._names: dict[str, str] = {}
        self._rules: Mapping[str, AccessRule] = {}
        self._identities: dict[str, Identity] = {}
        self.removals = 0
        """How often keys were removed or got other rights."""
        self._read_files()
        self.require(members)
        self._warn_of_mismatches(service)

    def require(self, members: Iterable[int], *, has_state: bool = False) -> None:
        """Check that there is a public key of each member.

        If the node `has_state`, a missing one is only logged. That member may have been removed while this node was
        down, which it learns only by running; and the others may need this node for a majority.

        Raises:
            BadRequest: one is missing.
        """
        for member in members:
            if not self.knows_node(member):
                problem = f"{self.path} has no public key of node {member}, {node_name(member)}{PUBLIC}"
                if not has_state:
                    raise BadRequest(problem)
                log.warning("%s: copy it there, unless that node was removed", problem)

    def _warn_of_mismatches(self, service: Credentials) -> None:
        """Log what a half-finished rotation has left. The node starts anyway, since its peers may have other files."""
        own = self.credentials
        with suppress(BadRequest):  # the node itself does not use the public file of the service
            if outdated := service_keys(self.path)[1]:
                log.warning("%s", outdated)
        if service.public not in own.services:
            log.warning(
                "%s lacks the line `%s %s`, so this node cannot connect to nodes with the same %s",
                *(own.path, SERVICE, _text_of(service.public), service.path.name),
            )
        if own.name in self._names.values() and self._names.get(own.public.decode()) != own.name:
            log.warning("%s%s does not match %s, so other nodes may refuse this one", own.name, PUBLIC, own.path)

    def knows_node(self, node: int) -> bool:
        """Return whether there is a public key of this node."""
        return node_name(node) in self._names.values()

    def identify(self, public: str, *, client: bool) -> Identity | None:
        """Return whose key this is, None if it may not connect: to a port for clients, or to one for nodes."""
        name = self._names.get(public, "")
        if name and is_client(name) == client:
            return Identity(name)
        return self._identities.get(public) if client and not name else None

    def follow(self, rules: Mapping[str, AccessRule]) -> None:
        """Accept the keys of these rules from now on: those of the replicated state."""
        if rules is self._rules:
            return
        former, self._rules = self._identities, rules
        self._identities = {
            z85.encode(key).decode(): Identity(name, rule.grants, rule.quota.requests)
            for name, rule in rules.items()
            for key in rule.keys
        }
        if any(self._identities.get(key) != identity for key, identity in former.items()):
            self.removals += 1
        for key in self._names.keys() & (former.keys() | self._identities.keys()):
            if former.get(key) != self._identities.get(key):
                file = self.path / f"{self._names[key]}{PUBLIC}"
                log.warning("the key in %s may do everything, whatever `lessor keys` says: delete that file", file)

    def refresh(self) -> None:
        """Read the public files that have changed or were bad. Log a bad file, and accept none of its keys."""
        with self._refreshing:
            if self._read_files():
                log.info("the keys in %s have changed: %d are accepted", self.path, len(self._names))

    def _read_files(self) -> bool:
        """Judge each public file on its own, and return whether the accepted keys have changed."""
        problems = []
        try:
            paths = sorted(path for path in self.path.iterdir() if path.suffix == PUBLIC and path.stem != SERVICE)
        except OSError as error:  # a shortage of descriptors must neither end nor prolong the keys that are known
            problems.append(f"cannot look for new keys in {self.path}: {error.strerror}")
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
                if (other := names.get(key, path.stem)) != path.stem:
                    problems.append(f"{path} has a key of {other}{PUBLIC}: it stays valid until both are deleted")
                if is_client(other) or not is_client(path.stem):  # a stray copy must not lock a node out
                    other = path.stem
                names[key] = other
        for problem in problems:
            if problem not in self._problems:
                log.warning("%s", problem)
        former, self._names, self._files, self._problems = self._names, names, files, set(problems)
        if any(names.get(key) != name for key, name in former.items()):
            self.removals += 1
        return names != former


@frozen
class _PublicFile:
    """The keys in a public file, in the form of ZeroMQ. `trace` changes when it is written, exchanged or locked."""

    keys: tuple[str, ...]
    trace: tuple[int, ...]
    settled: bool


def _read_if_changed(path: Path, known: _PublicFile | None) -> _PublicFile:
    name, most = os.fsencode(path.stem), limits.KEY_NAME_BYTES_MAX
    if len(name) > most or name.decode(errors="replace") != path.stem:  # no node could read a command with this name
        raise BadRequest(f"the name of the key {str(path)!r} must have at most {most} bytes in UTF-8: rename the file")
    try:
        found = path.stat()
    except OSError as error:
        dangling = isinstance(error, FileNotFoundError) and os.path.lexists(path)
        why = "it is a link to a file that does not exist" if dangling else error.strerror
        raise BadRequest(f"cannot read the key {path}: {why}") from None
    if not stat.S_ISREG(found.st_mode):  # opening a pipe would block the node
        raise BadRequest(f"{path} is not a regular file")
    trace = (found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns)
    unchanged = known if known is not None and known.trace == trace else None
    if unchanged is not None and unchanged.settled:
        return unchanged
    settled = abs(time.time_ns() - found.st_ctime_ns) > SETTLED_NS
    try:
        keys = tuple(z85.encode(bytes.fromhex(key)).decode() for key in read_public(path))
    except BadRequest as error:
        if unchanged is not None and isinstance(error.__context__, OSError):
            return unchanged
        raise
    return _PublicFile(keys, trace, settled)


def _text_of(key: bytes) -> str:
    """Return a key of ZeroMQ as it is written in files."""
    return z85.decode(key).hex()


def read_public(path: Path) -> list[str]:
    """Return the keys in a public file.

    Raises:
        BadRequest: it cannot be read, or is not such a file.
    """
    return [checked(line, f"each line of {path}") for line in _lines(path, private=False)]


def is_key(text: str) -> bool:
    """Return whether a text is a key, as it is written in files."""
    return _KEY.fullmatch(text) is not None


def checked(text: str, what: str) -> str:
    """Return the text of a key if it is one.

    Raises:
        BadRequest: it is not. The error names `what` it should be.
    """
    if not is_key(text):
        raise BadRequest(f"{what} must be 64 digits from 0 to f")  # without the text, which may be a secret
    return text


def _lines(path: Path, *, private: bool) -> list[str]:
    """Return the lines of a file with keys, without comments."""
    try:
        with path.open("rb") as file:
            if private:
                check_mode(path, os.fstat(file.fileno()).st_mode, "private key")
            text = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise BadRequest(f"cannot read the key {path}: {error.strerror}") from None
    if len(text) > FILE_BYTES_MAX or not text.isascii():
        raise BadRequest(f"{path} is not a key of lessor, as `lessor keys new` writes it")
    lines = (line.strip() for line in text.decode("ascii").splitlines())
    return [line for line in lines if line and not line.startswith("#")]


def check_mode(path: Path, mode: int, what: str) -> None:
    """Check who can read a file with a secret; `what` it is.

    Raises:
        BadRequest: every user can.
    """
    if sys.platform == "win32":
        return
    if mode & stat.S_IROTH:
        raise BadRequest(f"every user of this machine can read the {what} {path}; run: chmod 600 {path}")
    if mode & stat.S_IRGRP:  # as Kubernetes mounts secrets for programs without root
        log.warning("the group of the %s %s can read it", what, path)


def _write(path: Path, lines: Sequence[str], mode: int) -> None:
    """Write a file as a whole, with this mode from the start. A link stays, and the file behind it is written."""
    path = Path(os.path.realpath(path))
    part = path.with_name(f".{path.name}.{os.getpid()}")
    part.unlink(missing_ok=True)
    with os.fdopen(os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "w", encoding="ascii") as file:
        file.write("\n".join([*lines, ""]))
    part.replace(path)
