"""How a caller says what is wanted: a name, a path, and for reading, writing or so many units of a semaphore."""

from collections.abc import Iterable, Sequence
from typing import Any, TypeGuard, TypeVar

from ..core.errors import BadRequest
from ..core.wire.resources import WRITE, Mode, Resource
from ..core.wire.validation import check_resource
from .plain import plain

T = TypeVar("T")

Name = str | Sequence[str]
"""A plain name, or a path of segments."""

Want = Name | Resource | Iterable[Resource]
"""A name or path to have alone, or what `read`, `write` and `units` return, or several of those at once."""


def write(*path: str) -> Resource:
    """Want a path, and all under it, alone.

    >>> write("users", "42").path
    ('users', '42')
    """
    return Resource(path_of(path), Mode.WRITE)


def read(*path: str) -> Resource:
    """Want a path, and all under it, together with others who read.

    >>> read("users").mode.name
    'READ'
    """
    return Resource(path_of(path), Mode.READ)


def units(name: Name, count: int = 1, limit: int | None = None) -> Resource:
    """Want so many units of a semaphore.

    With a `limit` it appears with its first claim and vanishes with its last one; else it must have been created.

    Raises:
        BadRequest: nobody can be granted that: no units, more than the limit, or a limit of none.

    >>> units("workers", 2, limit=4).count
    2
    """
    count, limit = plain((count, limit))
    if limit is not None and limit == 0:  # on the wire, 0 stands for none, so that the semaphore would have to exist
        raise BadRequest("limit must be at least 1, got 0; use None for a semaphore that was created")
    wanted = Resource(path_of(name), Mode.COUNT, count, 0 if limit is None else limit)
    check_resource(wanted)
    return wanted


def path_of(name: object) -> tuple[str, ...]:
    """Return the path that a name stands for.

    Raises:
        BadRequest: it is neither text nor several texts.
    """
    if isinstance(name, str):
        return (plain(name),)
    if not isinstance(name, Sequence) or isinstance(name, bytes):
        raise BadRequest(f"a name must be text, got {type(name).__name__}; a path is a tuple of texts")
    for part in name:
        if not isinstance(part, str):
            raise BadRequest(f"a name must be text, got {type(part).__name__}, also within a path")
    return plain(tuple(name))


def resources_of(want: object) -> tuple[Resource, ...]:
    """Return the resources that one argument asks for: a name, a path, or the result of `read`, `write` or `units`.

    Raises:
        BadRequest: it is none of these.
    """
    if type(want) is str:
        return (Resource((want,), WRITE),)
    if isinstance(want, Resource):
        return (plain(want),)
    if _is_collection(want):
        wants = list(want)
        if not wants:
            # a computed list may be empty by mistake, so it never stands for the whole namespace
            raise BadRequest("got no name; use `write()` or `read()` for the whole namespace")
        if all(isinstance(each, Resource) for each in wants):
            return plain(tuple(wants))
        if any(isinstance(each, Resource) for each in wants):
            raise BadRequest("use read(), write() or units() for each name, or for none")
        path = path_of(wants)
        if not isinstance(want, tuple):  # it could be a path or several names
            raise BadRequest("a path must be a tuple of texts; use `lock_all` for several names")
        return (Resource(path, Mode.WRITE),)
    return (Resource(path_of(want), Mode.WRITE),)


def all_resources(wants: Iterable[Want]) -> list[Resource]:
    """Return the resources that several arguments ask for.

    Raises:
        BadRequest: one of them is invalid, or `wants` is a single name.
    """
    return [resource for want in several(wants) for resource in resources_of(want)]


def several(names: Iterable[T]) -> list[T]:
    """Return several names or resources as a list.

    Raises:
        BadRequest: `names` is a single text, or not iterable.
    """
    if not _is_collection(names):
        raise BadRequest(f"names must be a list, got {names!r:.80}")
    return list(names)


def format_resources(resources: Iterable[Resource]) -> str:
    """Format the names of resources for a message."""
    return ", ".join(repr("/".join(resource.path)) for resource in resources)


def _is_collection(value: object) -> TypeGuard[Iterable[Any]]:
    return isinstance(value, Iterable) and not isinstance(value, str | bytes)
