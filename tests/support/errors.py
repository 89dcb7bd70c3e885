"""Creates an example of any of lessor's errors."""

import inspect
from typing import Any

import lessor
from lessor.core.errors import LessorError
from lessor.core.wire.commands import Command, Ping
from lessor.core.wire.results import ChainLink

SAMPLES: dict[str, Any] = {
    "str": "some text",
    "int": 7,
    "bool": True,
    "float": 1.5,
    "Exception": KeyError("x"),
    "command": Command(1, 0, 0, 0, Ping(())),
    "retry_after": 1.5,
    "loss": lessor.Loss.BROKEN,
    "circle": (ChainLink("h", "default", ("x",), 1),),
}


def example(kind: type[LessorError]) -> LessorError:
    """Create an error of this type with a sample value for each argument."""
    try:
        arguments = inspect.signature(kind).parameters.values()
    except ValueError:  # no signature: an exception's own constructor
        return kind("some text")
    positional, named = [], {}
    for one in arguments:
        if one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD):
            continue
        of_type = getattr(one.annotation, "__name__", str(one.annotation))
        value = SAMPLES.get(one.name, SAMPLES.get(of_type))
        assert value is not None, f"a sample for {one}"
        if one.kind is one.KEYWORD_ONLY:
            named[one.name] = value
        else:
            positional.append(value)
    return kind(*positional, **named) if positional or named else kind("some text")
