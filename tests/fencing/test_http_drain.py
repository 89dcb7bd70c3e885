"""A request waits for the running writes with older tokens, under WSGI and ASGI and with every kind of gate."""

import asyncio
import gc
import io
import json
import os
import sqlite3
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from wsgiref.util import FileWrapper

import pytest

from lessor.core import limits
from lessor.fencing import (
    TOKEN_HEADER,
    AsyncFencingMiddleware,
    FencingMiddleware,
    FileGate,
    GuardBusy,
    SqlGate,
    SqlGuard,
    StaleToken,
    TokenGate,
    file,
    running,
)

from ..support.waiting import until
from .test_http import gate, kind, make_headers  # noqa: F401 - fixtures

# ruff: noqa: F811 - tests take the imported fixtures as arguments


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(limits, "FENCE_DRAIN_MS", 60_000)
    monkeypatch.setattr(limits, "FENCE_STALL_MS", 1)


@pytest.fixture
def impatient(patient, monkeypatch):
    """A request that would have to wait gets 503 at once."""
    monkeypatch.setattr(limits, "FENCE_DRAIN_MS", 0)


@pytest.fixture
def waiting(monkeypatch):
    """The tokens of the requests that have begun to wait."""
    tokens, pauses = [], running.Request.pauses

    def note_and_pause(request):
        tokens.append(request._token)
        yield from pauses(request)

    monkeypatch.setattr(running.Request, "pauses", note_and_pause)
    return tokens


def make_environ(token, method="PUT", name="job"):
    return {"REQUEST_METHOD": method, "HTTP_X_LESSOR_TOKEN": make_headers(token, name)[TOKEN_HEADER]}


def make_scope(token, method="PUT", name="job"):
    headers = [(b"x-lessor-token", make_headers(token, name)[TOKEN_HEADER].encode())]
    return {"type": "http", "method": method, "path": "/", "query_string": b"", "headers": headers}


def ignore(*_):
    pass


async def call_asgi(middleware, scope, receive=None):
    events = []

    async def send(event):
        events.append(event)

    await middleware(scope, receive, send)
    assert [event["type"] for event in events].count("http.response.start") == 1
    return events[0]["status"], b"".join(event.get("body", b"") for event in events)


async def respond(scope, receive, send):
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body"})


class Service:
    """An application behind the middleware. Each request brings a function for its handler to call."""

    def __init__(self, kind, gate, **options):
        self.kind, self.finished = kind, []
        self.wsgi = FencingMiddleware(self._wsgi, gate, **options)
        self.asgi = AsyncFencingMiddleware(self._asgi, gate, **options)

    def _wsgi(self, environ, start_response):
        environ["work"]()
        self.finished.append(environ["lessor.token"].token)
        start_response("200 OK", [])
        return []

    async def _asgi(self, scope, receive, send):
        await asyncio.to_thread(scope["work"])
        self.finished.append(scope["lessor.token"].token)
        await respond(scope, receive, send)

    def request(self, token, method="PUT", name="job", work=ignore):
        """Return the status, and keep the body."""
        if self.kind == "asgi":
            status, self.body = asyncio.run(call_asgi(self.asgi, make_scope(token, method, name) | {"work": work}))
            return status
        statuses = []
        environ = make_environ(token, method, name) | {"work": work}
        self.body = b"".join(self.wsgi(environ, lambda status, _: statuses.append(status)))
        return int(statuses[0][:3])

    @contextmanager
    def slow_request(self, token, method="PUT"):
        """Keep a request in its handler during the block. Yield a pool for further requests."""
        entered, resume = threading.Event(), threading.Event()
        with ThreadPoolExecutor(4) as pool:
            slow = pool.submit(self.request, token, method, work=lambda: (entered.set(), resume.wait(60)))
            try:
                assert entered.wait(60)
                yield pool
            finally:
                resume.set()
            assert slow.result(60) == 200


@pytest.fixture
def service(kind, gate):
    return Service(kind, gate)


# --- who waits for whom ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("method", ["PUT", "GET"])
def test_a_newer_token_waits_for_an_older_write(service, waiting, method):
    with service.slow_request(1) as pool:
        newer = [pool.submit(service.request, 2, method) for _ in range(2)]
        until(lambda: waiting.count(2) == 2 or service.finished, "both requests to wait")
        assert service.request(1) == 412
    assert [each.result() for each in newer] == [200, 200]
    assert service.finished == [1, 2, 2]


def test_a_request_that_has_waited_too_long_gets_503_and_can_be_retried(service, impatient):
    with service.slow_request(1):
        for token in (2, 2, 3):
            assert service.request(token) == 503
        body = json.loads(service.body)
    assert body["error"] == "guard_unavailable"
    assert "older token" in body["detail"]
    assert (service.request(3), service.finished) == (200, [1, 3])


def test_the_wait_ends_after_ten_seconds(monkeypatch):
    monkeypatch.undo()
    times = iter([100, 109.9, 110])
    monkeypatch.setattr(running, "time", type("Clock", (), {"monotonic": times.__next__}))
    pauses = running.Request(TokenGate(), "job", 1).pauses()
    next(pauses)
    with pytest.raises(GuardBusy):
        next(pauses)


def test_a_request_that_is_overtaken_while_it_waits_gets_412(service, waiting):
    with service.slow_request(1) as pool:
        second = pool.submit(service.request, 2)
        until(lambda: 2 in waiting, "the second request to wait")
        third = pool.submit(service.request, 3)
        until(lambda: 3 in waiting, "the third request to wait")
    assert (second.result(), third.result(), service.finished) == (412, 200, [1, 3])


def test_equal_tokens_and_other_names_do_not_wait(service, impatient):
    with service.slow_request(1):
        assert [service.request(1), service.request(1, "GET"), service.request(2, name="other")] == [200] * 3
        assert service.request(2) == 503, "the end of one write was taken for the end of all with its token"


@pytest.mark.parametrize("method", ["GET", "HEAD", "OPTIONS"])
def test_no_request_waits_for_a_read(service, impatient, method):
    with service.slow_request(1, method):
        assert service.request(2) == 200


def test_without_draining_tokens_are_only_checked(kind, gate, impatient):
    service = Service(kind, gate, drain=False)
    with service.slow_request(1):
        assert [service.request(2), service.request(1)] == [200, 412]


def test_a_handler_that_fails_holds_up_nobody_and_keeps_its_error(service, impatient):
    def fail():
        raise StaleToken("row", 1, 2)

    with pytest.raises(StaleToken) as raised:  # which keeps the request's frames alive
        service.request(1, work=fail)
    assert (raised.value.name, service.request(2)) == ("row", 200)


def test_wsgi_and_asgi_wait_for_each_other(gate, impatient):
    with Service("wsgi", gate).slow_request(1):
        assert Service("asgi", gate).request(2) == 503


def test_gates_on_one_database_share_their_requests_but_gates_in_memory_do_not(tmp_path, impatient):
    def connect():
        return sqlite3.connect(tmp_path / "tokens.sqlite3")

    with closing(connect()) as connection:
        SqlGuard.sqlite().create_table(connection)
    for make_gate, status in ((lambda: SqlGate(SqlGuard.sqlite(), connect), 503), (TokenGate, 200)):
        with Service("wsgi", make_gate()).slow_request(1):
            assert Service("wsgi", make_gate()).request(2) == status


def test_a_write_that_stalls_right_after_its_check_cannot_come_last(kind, gate, waiting, monkeypatch):
    checked, resume, admit = threading.Event(), threading.Event(), running.Request.admit

    def admit_and_stall(request):
        admit(request)
        if request._token == 1:
            checked.set()
            resume.wait(60)

    monkeypatch.setattr(running.Request, "admit", admit_and_stall)
    service = Service(kind, gate)
    with ThreadPoolExecutor(2) as pool:
        older = pool.submit(service.request, 1)
        assert checked.wait(60)
        newer = pool.submit(service.request, 2)
        until(lambda: waiting or newer.done(), "the newer request to wait or end")
        resume.set()
    assert (older.result(), service.finished) in ((200, [1, 2]), (412, [2]))


def test_requests_leave_nothing_behind(service, tmp_path, impatient):
    gc.collect()
    before = set(running._writes), set(file._locked_fds)
    with service.slow_request(1):
        assert service.request(2) == 503
    assert [service.request(token) for token in (1, 2, 3, 4)] == [412, 200, 200, 200]
    gc.collect()
    assert set(running._writes) <= before[0]
    assert file._locked_fds <= before[1]
    assert len(list(tmp_path.glob("tokens/*"))) in (0, 3)


# --- FileGate --------------------------------------------------------------------------------------------------------

SLOW_WORKER = """
import os, sys
from lessor.fencing import FencingMiddleware, FileGate

def app(environ, start_response):
    if os.fork():  # the child outlives its parent, and must not keep the request alive
        os.read(0, 1)
    print("running", flush=True)
    os.read(0, 1)
    os._exit(0)

FencingMiddleware(app, FileGate(sys.argv[1]))({"REQUEST_METHOD": "PUT", "HTTP_X_LESSOR_TOKEN": sys.argv[2]}, None)
"""


@pytest.mark.slow
def test_a_file_gate_waits_for_another_process_until_it_dies(kind, tmp_path, waiting):
    service = Service(kind, FileGate(tmp_path))
    command = [sys.executable, "-c", SLOW_WORKER, tmp_path, make_headers(1)[TOKEN_HEADER]]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as worker:
        assert worker.stdout.readline() == b"running\n"
        assert service.request(1) == 200
        with ThreadPoolExecutor(1) as pool:
            newer = pool.submit(service.request, 2)
            until(lambda: waiting or newer.done(), "the request to wait")
            assert service.finished == [1]
            worker.kill()
            assert newer.result() == 200


def test_a_directory_of_release_0_14_opens_and_its_tokens_can_be_reset(kind, tmp_path, impatient):
    gate = FileGate(tmp_path)
    token_file = tmp_path / "52093aaca4e341bf0e6f7113ba88a115.token"
    token_file.write_bytes(b"70\n")
    service = Service(kind, gate)
    assert [service.request(69), service.request(70), service.request(71)] == [412, 200, 200]
    assert token_file.read_bytes() == b"71\n"
    token_file.unlink()
    assert service.request(3) == 200


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_does_not_wait_for_requests_in_its_parents_memory(impatient):
    service = Service("wsgi", TokenGate())
    with service.slow_request(1):
        if not (pid := os.fork()):
            try:
                os._exit(service.request(2) != 200)
            finally:
                os._exit(2)
        assert os.waitpid(pid, 0)[1] == 0


# --- the end of a WSGI response --------------------------------------------------------------------------------------


@pytest.mark.parametrize("ending", ["read", "closed", "dropped"])
def test_a_streamed_response_runs_until_it_ends(gate, impatient, ending):
    successor, statuses = Service("wsgi", gate), []

    def app(environ, start_response):
        start_response("200 OK", [])
        try:
            yield b"one"
            yield b"two"
        finally:
            statuses.append(successor.request(2))

    body = FencingMiddleware(app, gate)(make_environ(1), ignore)
    assert successor.request(2) == 503
    assert next(iter(body)) == b"one"
    assert successor.request(2) == 503
    if ending == "read":
        assert list(body) == [b"two"]
    elif ending == "closed":
        body.close()
    else:
        del body
    assert (statuses, successor.request(2)) == ([503], 200)


def test_a_write_after_the_last_byte_is_waited_for(gate, impatient):
    successor, statuses = Service("wsgi", gate), []

    def app(environ, start_response):
        start_response("200 OK", [("Content-Length", "2")])
        yield b"ok"
        statuses.append(successor.request(2))

    body = FencingMiddleware(app, gate)(make_environ(1), ignore)
    assert (next(iter(body)), statuses) == (b"ok", []), "the response does not wait for the work that follows it"
    assert list(body) == []
    assert (statuses, successor.request(2)) == ([503], 200)


def test_a_body_that_exceeds_its_length_is_passed_on():
    def app(environ, start_response):
        start_response("200 OK", [("Content-Length", "1")])
        yield from (b"a", b"b", b"c")

    environ = make_environ(1) | {"werkzeug.request": None}
    assert list(FencingMiddleware(app, TokenGate())(environ, ignore)) == [b"a", b"b", b"c"]


@pytest.mark.parametrize("body", [[b"ok"], FileWrapper(io.BytesIO(b"ok"))], ids=["list", "file"])
def test_a_finished_body_reaches_the_server_unwrapped(body, impatient):
    middleware = FencingMiddleware(lambda *_: body, TokenGate())
    for token in (1, 2):
        assert middleware(make_environ(token) | {"wsgi.file_wrapper": FileWrapper}, ignore) is body


def test_flasks_test_client_need_not_close_its_responses(gate, impatient):
    import flask

    app = flask.Flask(__name__)
    results = {"json": {"a": 1}, "empty": "", "none": ("", 204), "stream": iter([b"a", b"b"])}
    app.put("/<name>")(lambda name: results[name])
    app.wsgi_app = FencingMiddleware(app.wsgi_app, gate)
    client = app.test_client()
    paths = ["/json", "/empty", "/none", "/no/page", "/error", "/stream"]
    responses = [client.put(path, headers=make_headers(token)) for token, path in enumerate(paths, 1)]
    assert [response.status_code for response in responses] == [200, 200, 204, 404, 500, 200]
    assert responses[-1].data == b"ab"
    assert client.put("/json", headers=make_headers(9)).json == {"a": 1}


# --- only ASGI -------------------------------------------------------------------------------------------------------


def run(coroutine):
    return asyncio.run(asyncio.wait_for(coroutine, 60))


async def freeze(frozen):
    frozen.set()
    await asyncio.Event().wait()


@pytest.mark.parametrize("cancelled", ["running", "waiting"])
def test_the_loop_runs_during_a_wait_and_a_cancelled_request_holds_up_nobody(gate, waiting, cancelled):
    async def main():
        entered, resume = asyncio.Event(), asyncio.Event()
        loop, before = asyncio.get_running_loop(), asyncio.all_tasks()

        async def app(scope, receive, send):
            entered.set()
            await resume.wait()
            await respond(scope, receive, send)

        middleware = AsyncFencingMiddleware(app, gate)
        tasks = {"running": asyncio.create_task(call_asgi(middleware, make_scope(1)))}
        await entered.wait()
        tasks["waiting"] = asyncio.create_task(call_asgi(middleware, make_scope(2)))
        await asyncio.to_thread(until, lambda: waiting, "the request to wait")
        tasks[cancelled].cancel()
        resume.set()
        await asyncio.wait(tasks.values())
        assert [task.result()[0] for task in tasks.values() if not task.cancelled()] == [200]
        assert (await call_asgi(middleware, make_scope(3)))[0] == 200
        await asyncio.to_thread(until, lambda: asyncio.all_tasks(loop) == before, "all other tasks to end", timeout=30)

    run(main())


def test_a_request_that_is_cancelled_during_its_check_holds_up_nobody(tmp_path, impatient):
    entered, resume = threading.Event(), threading.Event()

    class Slow(FileGate):
        def admit(self, name, token):
            entered.set()
            assert resume.wait(60)
            super().admit(name, token)

    async def main():
        task = asyncio.create_task(call_asgi(AsyncFencingMiddleware(respond, Slow(tmp_path)), make_scope(1)))
        await asyncio.to_thread(entered.wait, 60)
        task.cancel()
        await asyncio.wait([task])
        resume.set()

    run(main())  # also waits for the thread
    assert Service("asgi", FileGate(tmp_path)).request(2) == 200


def make_store(framework, saved):
    """Return an application that saves the body of a request."""

    async def bare(scope, receive, send):
        body, has_more = b"", True
        while has_more:
            event = await receive()
            body, has_more = body + event.get("body", b""), event.get("more_body")
        saved.append(body)
        await respond(scope, receive, send)

    if framework == "bare":
        return bare
    import fastapi

    app = fastapi.FastAPI()

    @app.put("/")
    async def store(request: fastapi.Request):
        saved.append(await request.body())

    if framework == "fastapi with middleware":
        app.middleware("http")(lambda request, call_next: call_next(request))
    return app


@pytest.mark.parametrize("framework", ["bare", "fastapi", "fastapi with middleware"])
def test_a_frozen_upload_gets_412_and_saves_nothing(gate, framework):
    async def main():
        frozen, events = asyncio.Event(), [{"type": "http.request", "body": b"half", "more_body": True}]

        async def receive_half():
            return events.pop() if events else await freeze(frozen)

        async def receive_all():
            return {"type": "http.request", "body": b"whole"}

        older = asyncio.create_task(call_asgi(middleware, make_scope(1), receive_half))
        await frozen.wait()
        assert (await call_asgi(middleware, make_scope(2), receive_all))[0] == 200
        return await older

    saved = []
    middleware = AsyncFencingMiddleware(make_store(framework, saved), gate)
    status, body = run(main())
    assert (status, json.loads(body)["newest"], saved) == (412, 2, [b"whole"])


def test_a_frozen_download_is_ended(gate):
    async def main():
        frozen, middleware = asyncio.Event(), AsyncFencingMiddleware(respond, gate)
        older = asyncio.create_task(middleware(make_scope(1), None, lambda _: freeze(frozen)))
        await frozen.wait()
        assert (await call_asgi(middleware, make_scope(2)))[0] == 200
        with pytest.raises(StaleToken):  # it is too late for a 412, so the server must close the connection
            await older

    run(main())


@pytest.mark.parametrize("error", [None, GuardBusy("busy"), OSError("down")], ids=repr)
def test_a_slow_upload_goes_on_unless_its_token_is_stale(error):
    checks, saved = [], []

    class Counting:
        def admit(self, name, token):
            checks.append(token)
            if error and len(checks) > 1:
                raise error

    async def receive():
        await asyncio.to_thread(until, lambda: len(checks) > 3, "further checks")
        return {"type": "http.request", "body": b"late"}

    middleware = AsyncFencingMiddleware(make_store("bare", saved), Counting())
    assert (run(call_asgi(middleware, make_scope(1), receive))[0], saved) == (200, [b"late"])


def test_a_streamed_asgi_response_that_listens_for_a_disconnect_is_waited_for(gate, monkeypatch):
    from starlette.responses import StreamingResponse

    async def main():
        listening, events = asyncio.Event(), [{"type": "http.request"}]

        async def receive():
            return events.pop() if events else await freeze(listening)

        async def stream():
            yield b"successor: "
            await listening.wait()
            yield b"%d" % (await call_asgi(AsyncFencingMiddleware(respond, gate), make_scope(2)))[0]

        return await call_asgi(AsyncFencingMiddleware(StreamingResponse(stream()), gate), make_scope(1), receive)

    monkeypatch.setattr(limits, "FENCE_DRAIN_MS", 30)
    assert run(main()) == (200, b"successor: 503")


@pytest.mark.slow
def test_a_request_waits_under_trio(waiting):
    import trio

    gate = TokenGate()
    with Service("wsgi", gate).slow_request(1) as pool:
        newer = pool.submit(trio.run, call_asgi, AsyncFencingMiddleware(respond, gate), make_scope(2))
        until(lambda: waiting, "the request to wait")
    assert newer.result()[0] == 200
