"""Runs `lessor web`, and sends requests to it."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from websockets.sync.client import ClientConnection

from ..cli.commands import finish, lessor_process, read_until
from .conftest import WebClient

LOCK_REQUEST = '{"action": "lock", "resources": [{"type": "write", "path": ["x"]}]}'


@contextmanager
def run_web_process(service: str, *arguments: str, **settings: Any) -> "Iterator[tuple[subprocess.Popen[str], str]]":
    process = lessor_process("web", "--endpoints", service, *arguments, **settings)
    try:
        address = read_until(process, "listening at").rpartition("http://")[2].strip()
        yield process, address
    finally:
        process.kill()
        finish(process)


def acquire_lock(client: ClientConnection) -> int:
    """Acquire the lock and return its token. A slow grant is preceded by an "enqueued" response."""
    client.send(LOCK_REQUEST)
    response = json.loads(client.recv(timeout=60))
    if response["state"] == "enqueued":
        response = json.loads(client.recv(timeout=60))
    return int(response["token"])


def call_api(web: WebClient, method: str, path: str, body: Any = None, expected_status: int = 200) -> dict[str, Any]:
    status, _, content = web.request(method, path, body)
    assert status == expected_status, content
    result: dict[str, Any] = json.loads(content)
    return result
