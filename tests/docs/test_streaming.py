"""The FastAPI guide's locks last exactly as long as their streamed response or background task."""

import asyncio
import socket
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from typing import Any

import pytest
import uvicorn

from ..support.sockets import HOST
from ..support.tiers import mostly_deep
from ..support.waiting import until
from . import manual
from .running import provide_names, runnable


@contextmanager
def serve(app: Any) -> Iterator[int]:
    server = uvicorn.Server(uvicorn.Config(app, log_config=None, loop="asyncio", ws="none"))
    with socket.create_server((HOST, 0)) as listener:
        thread = threading.Thread(target=server.run, args=([listener],))
        thread.start()
        try:
            yield listener.getsockname()[1]
        finally:
            server.should_exit = True
            thread.join()


@contextmanager
def download(port: int) -> Iterator[HTTPResponse]:
    with closing(HTTPConnection(HOST, port, timeout=60)) as connection:
        connection.request("GET", "/users/bob/export")
        yield connection.getresponse()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["def", "async def"])
@pytest.mark.parametrize("ending", mostly_deep(["finish", "fail", "disconnect"]))
def test_the_lock_is_held_until_the_stream_ends(
    ending: str, kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    may_end = threading.Event()

    def rows(_: str) -> Iterator[str]:
        while not may_end.is_set():
            yield "row\n"
            may_end.wait(0.02)
        if ending == "fail":
            raise RuntimeError("the export failed")

    async def async_rows(user: str) -> AsyncIterator[str]:
        source = rows(user)
        while row := await asyncio.to_thread(next, source, ""):
            yield row

    stream = rows("bob") if kind == "def" else async_rows("bob")  # kept, so the garbage collector cannot close it
    with provide_names(tmp_path, monkeypatch) as names:
        manual.run(runnable(manual.example("def lock_export").page), names, names["endpoints"], patient=True)
        as_printed, names["export_rows"] = names["export_rows"], lambda _: stream
        with serve(names["api"]) as port, names["client"].watch(("export", "bob")) as watch:
            with download(port) as first:
                assert first.readline() == b"row\n"
                with download(port) as second:
                    assert second.status == 409
                if ending != "disconnect":
                    may_end.set()
                    until(lambda: not names["client"].describe(("export", "bob")), "the lock is free")
            kinds = (watch.next(timeout=60).kind for _ in range(100))
            assert next(kind for kind in kinds if kind in ("released", "expired")) == "released"
            names["export_rows"] = as_printed
            with download(port) as third:
                assert third.read() == b"bob,0\nbob,1\nbob,2\n"


@pytest.mark.deep
def test_a_lost_lease_cancels_the_background_task(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with provide_names(tmp_path, monkeypatch) as names:
        manual.run(runnable(manual.example("def start_import").page), names, names["endpoints"], patient=True)
        until(lambda: not names["running"], "the example's own import has ended")
        with names["TestClient"](names["api"]) as browser:
            assert browser.post("/imports").status_code == 202
            [task], [lease] = names["running"], names["client"].describe("import-orders")
            names["client"].break_lease(lease.token, "test")
            until(task.done, "the import has stopped")
            assert task.cancelled()
