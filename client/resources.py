"""Resource specifications: read locks, write locks and semaphore units, each identified by a name or path."""

import os
from collections.abc import Callable, Iterable, Sequence
from datetime import date
from typing import Any, Final, TypeGuard
lazy from uuid import UUID

from ..core.errors import BadRequest
from ..core.text import format_name
from ..core.wire.commands import ClaimAny, ClaimRequest
from ..core.wire.resources import WRITE, Mode, Resource
from ..core.wire.validation import check_resource
from .normalization import normalize

Name = str | Sequence[str] | tuple[Any, ...]
"""A single name, or a path given as a sequence of segments. In a tuple, these may also be integers, UUIDs or dates."""

ResourceSpec = Name | Resource | Iterable[Resource]
"""A name or path to lock exclusively, or one or more resources from `read`, `write` and `units`."""

_ID_HINT: Final = 'to lock an object, use its ID, as in ("accounts", account.id)'
"""Never suggest `str`: two objects for one account can print differently, and would then take different locks."""

_NO_NAME: Final = "no name given; if a list of names can be empty, check for that first, and skip the lock"
"""Never suggest `write()`: a program that has nothing to lock would then block the whole namespace."""

_EXAMPLE_NAMES_MAX: Final = 4
"""An error repeats a list of up to this many names in its advice."""


def write(*path: Any) -> Resource:
    """Request exclusive access to a path and everything below it. Pass its segments, or one tuple of them.

    >>> write("users", "42").path
    ('users', '42')
    >>> write(("users", 42)) == write("users", 42)
    True
    """
    return Resource(_join_segments(path), Mode.WRITE)


def read(*path: Any) -> Resource:
    """Request shared access to a path and everything below it. Pass its segments, or one tuple of them.

    >>> read("users").mode.name
    'READ'
    """
    return Resource(_join_segments(path), Mode.READ)


def _join_segments(arguments: tuple[object, ...]) -> tuple[str, ...]:
    if arguments == ((),):  # a computed path may be empty by mistake
        raise BadRequest(_NO_NAME)
    if len(arguments) == 1 and isinstance(arguments[0], tuple):
        return to_path(arguments[0])
    if [each for each in arguments if isinstance(each, tuple | list)]:
        raise BadRequest(
            'each path segment must be a string or an ID; for one path, use write("account", 1), and for several, '
            '[write("account", 1), write("account", 2)], or the same with read'
        )
    return to_path(arguments)


def units(name: Name, count: int = 1, limit: int | None = None) -> Resource:
    """Request `count` units of a semaphore.

    With a `limit`, the semaphore is ephemeral: it is created by its first claim and deleted when its last claim ends.
    Otherwise, the semaphore must already exist. If the limit may change, create the semaphore beforehand, because a
    claim with another `limit` than that of the current claims raises LimitDiffers.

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
    """Convert a string or a sequence of strings to a path, raising BadRequest for any other value."""
    if isinstance(name, str):
        return (normalize(name),)
    if isinstance(name, tuple):  # first, because the check for a Sequence takes longer than the conversion
        return tuple([_to_segment(segment, allow_ids=True) for segment in name])
    if not isinstance(name, Sequence) or isinstance(name, bytes):
        if isinstance(name, Resource):
            raise BadRequest("this call takes a name; pass the result of read() or units() to lock() or try_lock()")
        check_not_lock(name)
        raise BadRequest(f"a name must be a string, got {type(name).__name__}; {_advise(name)}")
    # Only a tuple may hold IDs. A list or a range of them is more likely to be meant as several names.
    return tuple([_to_segment(segment, allow_ids=False) for segment in name])


def _to_segment(segment: object, *, allow_ids: bool) -> str:
    """Convert only the types that have one spelling, so that all programs take the same lock for the same value."""
    if isinstance(segment, str):
        return normalize(segment)
    if not allow_ids:
        raise BadRequest(f"each path segment must be a string, got {type(segment).__name__}")
    if isinstance(segment, int) and not isinstance(segment, bool):
        return str(normalize(segment))
    if isinstance(segment, UUID) or type(segment) is date:
        return str(segment)
    kinds = "a string, an integer, a UUID or a date"
    raise BadRequest(f"each path segment must be {kinds}, got {type(segment).__name__}; {_advise(segment)}")


def _advise(value: object) -> str:
    """Say how to name what a value of the wrong type stands for."""
    if isinstance(value, os.PathLike):
        return "to lock a file, pass one spelling of its path, as in str(path.resolve())"
    if type(value) is int:
        return f'an ID belongs in a path, as in ("accounts", {value}), or in a pool, [("gpu", 0), ("gpu", 1)]'
    return _ID_HINT


def check_not_lock(name: object) -> None:
    """Raise BadRequest if a lock object is passed as a name. Being callable, it would pass for a name function."""
    if advice := getattr(type(name), "_advice_as_name", None):
        raise BadRequest(f"a name must be a string, got {type(name).__name__}; {advice}")


def to_resources(spec: object) -> tuple[Resource, ...]:
    """Convert a `ResourceSpec` to a tuple of resources, raising BadRequest if it is invalid."""
    if type(spec) is str:
        return (Resource((spec,), WRITE),)
    if isinstance(spec, Resource):
        return (normalize(spec),)
    if _is_non_string_iterable(spec):
        items = list(spec)
        if not items:
            # A computed list may be empty by mistake, so never treat it as the whole namespace.
            raise BadRequest(_NO_NAME)
        are_resources = [isinstance(item, Resource) for item in items]  # a generator could swallow Ctrl-C
        if all(are_resources):
            return normalize(tuple(items))
        if any(are_resources):
            raise BadRequest("cannot mix bare names with read(), write() or units(); wrap each name in one of them")
        if not isinstance(spec, tuple):  # ambiguous: either a path or several names
            raise BadRequest(_explain_list(items))
        return (Resource(to_path(tuple(items)), Mode.WRITE),)
    return (Resource(to_path(spec), Mode.WRITE),)


def to_exact_resource(name: object) -> Resource:
    """Validate the name of a mark. A list could be meant as several names, so it is refused as in `to_resources`."""
    if not isinstance(name, str | tuple) or not name:
        hint = f"; {_advise(name)}" if isinstance(name, os.PathLike) else ""
        raise BadRequest(
            f'the name must be a nonempty string or a tuple, such as ("orders", 42), got {name!r:.80}{hint}'
        )
    resource = Resource(to_path(name))
    check_resource(resource)
    return resource


def to_resource_template(name: object) -> Resource:
    """Like `to_exact_resource`, but leave the path empty if the name is a function, for each call to fill in."""
    return Resource(()) if callable(name) else to_exact_resource(name)


def _explain_list(items: list[object]) -> str:
    """Spell out the meanings of a list, or raise BadRequest if it has none."""
    paths = [to_path(item if isinstance(item, tuple) else (item,)) for item in items]
    if len(paths) > _EXAMPLE_NAMES_MAX:
        paths = [("a",), ("b",)]
    writes = ", ".join([f"lessor.write({', '.join(map(repr, path))})" for path in paths])
    advice = f"to lock multiple names, pass [{writes}] to lock()"
    if any(len(path) != 1 for path in paths):
        return advice
    return f"a path must be a tuple of strings, as in {tuple([path[0] for path in paths])!r}; {advice}"


def flatten_resources(specs: Iterable[ResourceSpec]) -> list[Resource]:
    return [resource for spec in to_list(specs) for resource in to_resources(spec)]


def to_list[T](names: Iterable[T]) -> list[T]:
    """Convert an iterable to a list, raising BadRequest for a bare string or a non-iterable."""
    if not _is_non_string_iterable(names):
        raise BadRequest(f"names must be a list, got {names!r:.80}")
    return list(names)


def format_resources(resources: Iterable[Resource]) -> str:
    """Format resource paths for use in an error message."""
    return ", ".join(format_name(resource.path) for resource in resources)


def format_pool(
    resources: Sequence[Resource], count: int, join: Callable[[Sequence[Resource]], str] = format_resources
) -> str:
    """Format a request for `count` names of a pool, which may be far too large to list."""
    others = f" and {len(resources) - 3} more" if len(resources) > 3 else ""
    return f"{'one' if count == 1 else f'a set of {count}'} of {join(resources[:3])}{others}"


def format_claim(claim: ClaimRequest) -> str:
    """Format what a claim asks for."""
    return (
        format_pool(claim.resources, claim.count) if isinstance(claim, ClaimAny) else format_resources(claim.resources)
    )


def _is_non_string_iterable(value: object) -> TypeGuard[Iterable[Any]]:
    return isinstance(value, Iterable) and not isinstance(value, str | bytes)
