"""Finds the end of a WSGI request, whose application can go on writing while the server iterates over its response."""

import itertools
import math
from collections.abc import Callable, Iterable, Iterator
from typing import Any


def call_and_report_end(
    app: Callable[..., Any], environ: dict[str, Any], start_response: Callable[..., Any], on_end: Callable[[], None]
) -> Iterable[bytes]:
    """Call `app`. If it returns, call `on_end` at least once, when the response is complete or has been abandoned."""
    length = math.inf

    def start_and_note_length(status: str, headers: list[tuple[str, str]], *args: Any, **kwargs: Any) -> Any:
        nonlocal length
        length = math.inf
        for name, value in headers:
            if name.lower() == "content-length" and str(value).isdecimal():
                length = int(value)
        return start_response(status, headers, *args, **kwargs)

    # Flask's test client takes one chunk, and neither asks for more nor closes the response. Unlike a server, it has
    # already wrapped the environment in a request.
    may_be_left_open = "werkzeug.request" in environ
    body: Iterable[bytes] = app(environ, start_and_note_length if may_be_left_open else start_response)
    if type(body) in (list, tuple, environ.get("wsgi.file_wrapper")):
        on_end()  # nothing is left to run, and servers have shortcuts for these types
        return body
    return _Body(body, lambda: length, on_end)


class _Body:
    """A response that reports its end even if it is never closed, as happens under Flask's test client."""

    def __init__(self, body: Iterable[bytes], get_length: Callable[[], float], on_end: Callable[[], None]) -> None:
        self._body = body
        self._get_length = get_length
        self._on_end = on_end
        self._chunks: Iterator[bytes] | None = None
        self._bytes_sent = 0

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        try:
            if self._chunks is None:
                self._chunks = iter(self._body)
            chunk = next(self._chunks)
            self._bytes_sent += len(chunk)
            if self._bytes_sent >= self._get_length():
                self._look_ahead(self._chunks)
        except BaseException:  # including StopIteration
            self._on_end()
            raise
        return chunk

    def _look_ahead(self, chunks: Iterator[bytes]) -> None:
        """Run what follows the last chunk now, since nobody may ask again."""
        for excess in chunks:
            if excess:  # the length was wrong, which is for the server to handle
                self._chunks = itertools.chain([excess], chunks)
                self._get_length = lambda: math.inf
                return
        self._on_end()

    def close(self) -> None:
        try:
            if hasattr(self._body, "close"):
                self._body.close()
        finally:
            self._on_end()

    def __del__(self) -> None:
        self._body, self._chunks = (), None  # first, because dropping a generator runs its `finally` clauses
        self._on_end()
