"""Lets a call be defined once, as a function with the argument `client`, and be a method of the client too."""

import functools
import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:

    class as_method[F]:  # noqa: N801 - it stands for the function below
        """To type checkers and editors, the method is the function itself. `staticmethod` would drop its overloads."""

        def __init__(self, function: F) -> None:
            self._function = function

        def __get__(self, instance: object, owner: object) -> F:
            return self._function

else:

    def as_method(function: Callable[..., Any]) -> Callable[..., Any]:
        """Return a method that calls the function with its own client."""

        @functools.wraps(function)
        def method(self: object, /, *args: Any, **kwargs: Any) -> Any:
            return function(*args, client=self, **kwargs)

        @functools.wraps(function)
        async def async_method(self: object, /, *args: Any, **kwargs: Any) -> Any:
            return await function(*args, client=self, **kwargs)

        result = async_method if inspect.iscoroutinefunction(function) else method
        signature = inspect.signature(function, annotation_format=Format.STRING)  # noqa: TID251 - as `help` does
        own = inspect.Parameter("self", inspect.Parameter.POSITIONAL_OR_KEYWORD)
        others = [each for each in signature.parameters.values() if each.name != "client"]
        result.__signature__ = signature.replace(parameters=[own, *others])
        return result
