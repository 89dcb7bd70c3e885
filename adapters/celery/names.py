"""The names that a unique task locks.

Two releases share them during a deploy, so they are frozen (docs/internals/formats.md). They contain only a hash of the
arguments, which may be private.
"""

import hashlib
import inspect
import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from kombu.utils.json import dumps as encode_json

from ...client.errors import BadRequest

ROOT: Final = "celery"

DIGEST_LENGTH: Final = 32
"""Hexadecimal digits. A collision would drop a task, so this keeps 128 bits."""


class Call(NamedTuple):
    """What equal calls of a task have in common."""

    task: str
    digest: str

    @property
    def active(self) -> tuple[str, ...]:
        """The name on which each queued or running task has a read lease."""
        return ROOT, self.task, self.digest, "active"

    @property
    def running(self) -> tuple[str, ...]:
        """The name on which the runs take turns."""
        return ROOT, self.task, self.digest, "running"


def to_id_path(task: str, task_id: str) -> tuple[str, ...]:
    """Return the name by which a task's reservation is found, even by a worker whose code hashes its call otherwise."""
    return ROOT, task, "id", task_id


def select_parameters(task: str, signature: inspect.Signature, unique_on: object) -> list[str]:
    """Return the names of the parameters that count, or raise BadRequest if `unique_on` is invalid."""
    if unique_on is None:
        return list(signature.parameters)
    if not isinstance(unique_on, list | tuple | set | frozenset):
        example = [unique_on if isinstance(unique_on, str) else next(iter(signature.parameters), "store")]
        raise BadRequest(f"unique_on of the task {task} must be a list such as {example}, got {unique_on!r:.80}")
    for name in unique_on:
        if not isinstance(name, str) or name not in signature.parameters:
            raise BadRequest(
                f"unique_on of the task {task} lists {name!r:.80}, which is not among its parameters: "
                f"{', '.join(signature.parameters) or 'it has none'}"
            )
    return list(unique_on)


def identify_call(
    task: str, signature: inspect.Signature, unique_on: object, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> Call:
    """Hash the arguments that count, whether they are given by position, by keyword or by default."""
    names = select_parameters(task, signature, unique_on)
    try:
        call = signature.bind(*args, **kwargs)
    except TypeError as error:
        if unique_on is not None:
            raise TypeError(
                f"the arguments do not fit the task {task}, so unique_on cannot find its own: {error}; if a decorator "
                "supplies a parameter, give that a default, and let the decorator pass it by keyword"
            ) from None
        # A decorator may supply the others. If the call is simply wrong, Celery reports that.
        return _hash(task, {"*": _to_json(task, "*args", args), "**": _to_json(task, "**kwargs", kwargs)})
    values = {name: _to_json(task, name, value) for name, value in call.arguments.items() if name in names}
    call.apply_defaults()
    for name in set(names) - values.keys():
        with suppress(BadRequest):  # such a default is the same in every call that leaves it out
            values[name] = _to_json(task, name, call.arguments[name])
    return _hash(task, values)


def _hash(task: str, values: Mapping[str, object]) -> Call:
    text = json.dumps(values, sort_keys=True, separators=(",", ":"))
    return Call(task, hashlib.sha256(text.encode()).hexdigest()[:DIGEST_LENGTH])


def _to_json(task: str, name: str, value: Any) -> object:
    """Return an argument as plain JSON, so that the sender's tuple equals the list that the worker receives."""
    try:
        # With `pydantic=True`, Celery sends a model as its dump. One that masks or omits a field cannot stand for it.
        if hasattr(type(value), "model_dump") and value.model_validate(dump := value.model_dump(mode="json")) == value:
            value = dump
        return json.loads(encode_json(value))  # type: ignore[no-untyped-call]
    except (TypeError, ValueError, RecursionError) as error:
        raise BadRequest(
            f"the argument {name!r} of the task {task} cannot be compared, because it is not JSON ({error}); pass a "
            "plain value such as an ID, or list only the other arguments in unique_on"
        ) from None
