"""Mixins that name the right call when a lock is used with the other API's kind of `with` statement.

Their methods are hidden from type checkers, so that those still report the mistake.
"""

from typing import TYPE_CHECKING, NoReturn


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
