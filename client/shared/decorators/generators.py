"""Wraps a generator function in another, since frameworks such as FastAPI choose how to call a function by its kind."""

import functools
from collections.abc import AsyncGenerator, Callable, Generator
from typing import Any


def wrap_generator(
    function: Callable[..., Any], before: Callable[..., Any], *, allow_async: bool
) -> Callable[..., Any]:
    """Call `before(args, kwargs)` when a generator starts to run. With `allow_async`, both are asynchronous."""

    def wrapper(*args: Any, **kwargs: Any) -> Generator[Any, Any, Any]:
        generator = function(*args, **kwargs)
        before(args, kwargs)
        return (yield from generator)

    async def async_wrapper(*args: Any, **kwargs: Any) -> AsyncGenerator[Any, Any]:
        generator = function(*args, **kwargs)
        await before(args, kwargs)
        step = generator.asend(None)
        while True:  # `async for` would hide the caller's exceptions, which a dependency needs for its rollback
            try:
                item = await step
            except StopAsyncIteration:
                return
            try:
                step = generator.asend((yield item))
            except GeneratorExit:
                await generator.aclose()
                raise
            except BaseException as error:  # noqa: BLE001 - raised in the generator
                step = generator.athrow(error)

    return functools.wraps(function)(async_wrapper if allow_async else wrapper)
