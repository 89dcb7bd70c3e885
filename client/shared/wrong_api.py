"""Names the right call when a lock is used with the other API's kind of `with` statement, or a decorator with either.

The methods are hidden from type checkers, so that those still report the mistake.
"""

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NoReturn


class BlockingOnly:
    if not TYPE_CHECKING:

        def __aenter__(self) -> NoReturn:
            raise TypeError(
                "a blocking lock does not support `async with`; in a coroutine, use the same call from lessor.aio, "
                "as in `async with lessor.aio.lock(...)`, or a client from `lessor.aio.connect()`"
            )

        __aexit__ = __aenter__  # Python requires both methods before it calls either


class AsyncOnly:
    if not TYPE_CHECKING:

        def __enter__(self) -> NoReturn:
            raise TypeError(
                "an asyncio lock requires `async with`; outside a coroutine, use the same call from lessor, as in "
                "`with lessor.lock(...)`, or a client from `lessor.connect()`"
            )

        __exit__ = __enter__


class DecoratorOnly:
    """Wraps a decorator, so that `with` raises its TypeError with this advice."""

    def __init__(self, decorate: Callable[..., Any], advice: str) -> None:
        functools.update_wrapper(self, decorate)
        self._decorate, self._advice = decorate, advice

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self._decorate(*args, **kwargs)

    if not TYPE_CHECKING:

        def __enter__(self) -> NoReturn:
            raise TypeError(self._advice)

        __exit__ = __aenter__ = __aexit__ = __enter__
