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


class Scope(NamedTuple):
    """What decides, besides the arguments, whether a call is a duplicate. It is empty without options or headers.

    Attributes:
        place: the hash of its headers, its queue, its expiry and its `ignore_result`.
        due: the hash of its `countdown` or `eta`.
    """

    place: str = ""
    due: str = ""


class Call(NamedTuple):
    """What equal calls of a task have in common.

    Attributes:
        digest: the hash of the arguments. It leaves out the classes of models.
        exact_digest: the same, unless there are such classes.
    """

    task: str
    digest: str
    exact_digest: str
    scope: Scope = Scope()

    @property
    def active(self) -> tuple[str, ...]:
        """The name on which each task has a read lease for as long as it makes equal calls duplicates."""
        digest = _hash([self.exact_digest, *self.scope]) if any(self.scope) else self.exact_digest
        return ROOT, self.task, digest, "active"

    @property
    def running(self) -> tuple[str, ...]:
        """The name on which the runs take turns, whatever their scope."""
        return ROOT, self.task, self.digest, "running"


def to_id_path(task: str, task_id: str) -> tuple[str, ...]:
    """Return the name by which a task's reservation is found, even by a worker whose code hashes its call otherwise."""
    return ROOT, task, "id", task_id


def to_worker_path(worker: str) -> tuple[str, ...]:
    """Return the name that a worker holds while it lives. No unique task's name begins with `celery.`."""
    return ROOT, "celery.workers", worker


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
    task: str,
    signature: inspect.Signature,
    unique_on: object,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    *,
    is_pickled: bool,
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
        digest = _hash({"*": _to_json(task, "*args", args), "**": _to_json(task, "**kwargs", kwargs)})
        return Call(task, digest, digest)
    values = {name: _to_json(task, name, value) for name, value in call.arguments.items() if name in names}
    call.apply_defaults()
    for name in set(names) - values.keys():
        with suppress(BadRequest):  # such a default is the same in every call that leaves it out
            values[name] = _to_json(task, name, call.arguments[name])
    classes = {
        name: f"{type(value).__module__}.{type(value).__qualname__}"
        for name, value in call.arguments.items()
        if name in values and _is_model(value) and type(value) is not type(signature.parameters[name].default)
        # In JSON, a model with kombu's hook reaches the worker without its class.
        if is_pickled or not hasattr(value, "__json__")
    }
    digest = _hash(values)
    return Call(task, digest, _hash([values, classes]) if classes else digest)


def hash_options(task: str, options: Mapping[str, Any]) -> str:
    """Hash the options of a call, or raise BadRequest if they cannot be compared."""
    return _hash(_to_json(task, "options", options))


def _hash(value: object) -> str:
    text = json.dumps(value, sort_keys=True, separators=(",", ":"))
    return hashlib.sha256(text.encode()).hexdigest()[:DIGEST_LENGTH]


def _is_model(value: object) -> bool:
    return hasattr(type(value), "model_dump")


def _to_json(task: str, name: str, value: Any) -> object:
    """Return an argument as plain JSON, so that the sender's tuple equals the list that the worker receives."""
    try:
        # A dump that masks or omits a field cannot stand for its model.
        if _is_model(value) and value.model_validate(dump := value.model_dump(mode="json")) == value:
            value = dump
        return json.loads(encode_json(value))  # type: ignore[no-untyped-call]
    except (TypeError, ValueError, RecursionError) as error:
        # A model with aliases or strict fields validates only from one of these forms.
        for dump_options, options in (({"by_alias": True}, {}), ({}, {"by_name": True})) if _is_model(value) else ():
            with suppress(TypeError, ValueError):
                if value.model_validate_json(text := value.model_dump_json(**dump_options), **options) == value:
                    return json.loads(text)
        raise BadRequest(
            f"the argument {name!r} of the task {task} cannot be compared, because it is not JSON ({error}); pass a "
            "plain value such as an ID, or list only the other arguments in unique_on"
        ) from None
