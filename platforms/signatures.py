"""Reads the parameters of a user's function."""

import inspect
from annotationlib import Format
from collections.abc import Callable


def read_signature(function: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Like `inspect.signature`, but leave the annotations as text, because the names in them may not exist yet."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.STRING)  # noqa: TID251
