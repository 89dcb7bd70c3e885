"""A client factory that closes its clients when the test ends."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import lessor
from lessor.actors.embedded import Embedded


@contextmanager
def clients(node: Embedded, namespace: str) -> Iterator[Callable[..., lessor.Client]]:
    """Yield a function that connects clients to a namespace."""
    opened: list[lessor.Client] = []

    def connect(**options: Any) -> lessor.Client:
        opened.append(lessor.connect(node.endpoints, namespace, **options))
        return opened[-1]

    yield connect
    for client in opened:
        client.close()
