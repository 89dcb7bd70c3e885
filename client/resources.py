"""Describes what to acquire: a name or path, for reading, for writing, or as units of a semaphore."""

from collections.abc import Iterable, Sequence
from typing import Any, TypeGuard, TypeVar

from ..core.errors import BadRequest
from ..core.wire.resources import WRITE, Mode, Resource
from ..core.wire.validation import check_resource
from .plain import normalize

T = TypeVar("T")

Name = str | Sequence[str]
"""A plain name, or a path of segments."""

ResourceSpec = Name | Resource | Iterable[Resource]
"""A name or path to lock exclusively, or one or more resources from `read`, `write` and `units`."""


def write(*path: str) -> Resource:
    """Request exclusive access to a path and everything below it.

    >>> write("users", "42").path
    ('users', '42')
    """
    return Resource(to_path(path), Mode.WRITE)


def read(*path: str) -> Resource:
    """Request shared access to a path and everything below it.

    >>> read("users").mode.name
    'READ'
    """
    return Resource(to_path(path), Mode.READ)


def units(name: Name, count: int = 1, limit: int | None = None) -> Resource:
    """Request `count` units of a semaphore.

    With a `limit`, the semaphore is ephemeral: its first claim creates it and it disappears with its last. Without one,
    it must already exist.

    Raises:
        BadRequest: the request could never be granted, because `count` or `limit` is 0 or `count` exceeds `limit`.

    >>> units("workers", 2, limit=4).count
    2
    """
    count, limit = normalize((count, limit))
    if limit is not None and limit == 0:  # on the wire, 0 means that the semaphore must already exist
        raise BadRequest("limit must be at least 1, got 0; use None for an existing semaphore")
    resource = Resource(to_path(name), Mode.COUNT, count, 0 if limit is None else limit)
    check_resource(resource)
    return resource


def to_path(name: object) -> tuple[str, ...]:
    """Convert a name to a path.

    Raises:
        BadRequest: the name is neither a string nor a sequence of strings.
    """
    if isinstance(name, str):
        return (normalize(name),)
    if not isinstance(name, Sequence) or isinstance(name, bytes):
        raise BadRequest(f"a name must be a string, got {type(name).__name__}; a path is a tuple of strings")
    for part in name:
        if not isinstance(part, str):
            raise BadRequest(f"each segment of a name must be a string, got {type(part).__name__}")
    return normalize(tuple(name))


def to_resources(want: object) -> tuple[Resource, ...]:
    """Convert a name, a path, or the results of `read`, `write` and `units` to a tuple of resources.

    Raises:
        BadRequest: the argument is none of these.
    """
    if type(want) is str:
        return (Resource((want,), WRITE),)
    if isinstance(want, Resource):
        return (normalize(want),)
    if _is_collection(want):
        items = list(want)
        if not items:
            # a computed list may be empty by mistake, so never treat it as the whole namespace
            raise BadRequest("no name given; use `write()` or `read()` for the whole namespace")
        if all(isinstance(item, Resource) for item in items):
            return normalize(tuple(items))
        if any(isinstance(item, Resource) for item in items):
            raise BadRequest("use read(), write() or units() for every name or for none of them")
        path = to_path(items)
        if not isinstance(want, tuple):  # ambiguous: either a path or several names
            raise BadRequest("a path must be a tuple of strings; use `lock_all` for several names")
        return (Resource(path, Mode.WRITE),)
    return (Resource(to_path(want), Mode.WRITE),)


def flatten_resources(wants: Iterable[ResourceSpec]) -> list[Resource]:
    """Convert several arguments to a flat list of resources.

    Raises:
        BadRequest: an argument is invalid, or `wants` is a single name.
    """
    return [resource for want in to_list(wants) for resource in to_resources(want)]


def to_list(names: Iterable[T]) -> list[T]:
    """Convert an iterable of names or resources to a list.

    Raises:
        BadRequest: `names` is a single string, or is not iterable.
    """
    if not _is_collection(names):
        raise BadRequest(f"names must be a list, got {names!r:.80}")
    return list(names)


def format_resources(resources: Iterable[Resource]) -> str:
    """Format the names of resources for a message."""
    return ", ".join(repr("/".join(resource.path)) for resource in resources)


def _is_collection(value: object) -> TypeGuard[Iterable[Any]]:
    return isinstance(value, Iterable) and not isinstance(value, str | bytes)
