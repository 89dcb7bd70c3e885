"""Mounting the application in another application, using the documented example."""

import json
import threading

import pytest
import uvicorn

import lessor

from ..docs import manual
from ..support.sockets import HOST, free_port
from ..support.waiting import until
from .conftest import WebClient


def test_the_application_can_be_mounted_in_another_one(service: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LESSOR_ACCESS_TOKEN", "t0ken-of-the-tests")
    bearer = {"Authorization": "Bearer t0ken-of-the-tests"}
    names: dict[str, object] = {}
    manual.run([manual.example("from starlette", "Mount(")], names, service)
    port = free_port()
    server = uvicorn.Server(uvicorn.Config(names["app"], HOST, port, log_config=None, lifespan="on"))  # type: ignore[arg-type]
    thread = threading.Thread(target=server.run)
    thread.start()
    try:
        until(lambda: server.started or not thread.is_alive(), "the web server has started")
        for path in ("/locks/", "/locks/static/main.js", "/locks/api/nodes"):
            assert WebClient(port).request("GET", path, headers=bearer)[0] == 200
        assert WebClient(port).request("DELETE", "/locks/api/leases/1")[0] == 401
        with WebClient(port).websocket(path="/locks/v1", additional_headers=bearer) as client:
            client.send('{"action": "lock", "resources": [{"type": "write", "path": ["mounted"]}]}')
            token = json.loads(client.recv(timeout=60))["token"]
    finally:
        server.should_exit = True
        thread.join()
    with lessor.connect(service) as operator:
        assert operator.release(token)
