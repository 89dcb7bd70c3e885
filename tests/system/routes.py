"""The ways to reach the service, behind one interface: what a caller is told as it holds or watches a name."""

import http.client
import json
import logging
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from websockets.exceptions import ConnectionClosed, InvalidStatus

import lessor

from ..support.waiting import until
from ..web.conftest import WebClient
from ..web.helpers import run_web_process

GRANTED, LOST, FORBIDDEN, AT_QUOTA, TROUBLE = "granted", "lost", "forbidden", "at quota", "trouble"
KEY_REFUSED = "key refused"
_BY_CODE = {"not_held": LOST, "not_allowed": FORBIDDEN, "key_refused": KEY_REFUSED, "limit_reached": AT_QUOTA}
_BY_TEXT = {"rejected the key": KEY_REFUSED, "quota": AT_QUOTA, "right": FORBIDDEN}


class Caller:
    """Runs in the background, and records what it is told."""

    def __init__(self, stack: ExitStack, route: str, run: Callable[["Caller"], None]) -> None:
        self._route = route
        self.told: list[str] = []
        self.is_done = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(run,), daemon=True)
        self._thread.start()
        stack.callback(self.is_done.set)

    def _run(self, run: Callable[["Caller"], None]) -> None:
        try:
            run(self)
        except Exception as error:  # noqa: BLE001 - shown by the assertion that then fails
            self.told.append(repr(error))

    def expect(self, *told: str) -> None:
        with suppress(AssertionError):
            until(lambda: len(self.told) >= len(told), "the caller is told enough")
        assert self.told == list(told), f"the {self._route} caller was told {self.told}"

    def wait_until_told(self, word: str) -> None:
        until(lambda: word in self.told, f"the {self._route} caller is told {word!r}")

    def release(self) -> None:
        self.is_done.set()
        self._thread.join(60)


class Route:
    """One team's way to the namespace in `url`."""

    can_watch = True

    def __init__(self, stack: ExitStack, url: str, key: Path) -> None:
        self.stack, self.url, self.key = stack, url, key

    def hold(self, name: str, ttl: float = 600) -> Caller:
        """Wait for a lock, and keep it until it is released or lost."""
        return Caller(self.stack, type(self).__name__, lambda caller: self._hold(caller, name, ttl))

    def watch(self, name: str, since: int) -> Caller:
        """Record the kinds of a name's events, and `TROUBLE` for each report that they cannot be read."""
        return Caller(self.stack, type(self).__name__, lambda caller: self._watch(caller, name, since))

    def _hold(self, caller: Caller, name: str, ttl: float) -> None:
        raise NotImplementedError

    def _watch(self, caller: Caller, name: str, since: int) -> None:
        raise NotImplementedError


class Python(Route):
    def __init__(self, stack: ExitStack, url: str, key: Path) -> None:
        super().__init__(stack, url, key)
        self.client = stack.enter_context(lessor.connect(url, key=key, session_timeout=120))

    def _hold(self, caller: Caller, name: str, ttl: float) -> None:
        try:
            with self.client.lock(name, ttl=ttl) as lease:
                caller.told.append(GRANTED)
                while not caller.is_done.wait(0.02):
                    lease.check()
        except lessor.LeaseLost:
            caller.told.append(LOST)
        except lessor.NotAllowed:
            caller.told.append(FORBIDDEN)
        except lessor.KeyRefused:
            caller.told.append(KEY_REFUSED)
        except lessor.ServiceBusy:
            caller.told.append(AT_QUOTA)

    def _watch(self, caller: Caller, name: str, since: int) -> None:
        handler = logging.Handler(logging.WARNING)
        handler.emit = lambda record: "cannot watch" in record.getMessage() and caller.told.append(TROUBLE)
        log = logging.getLogger("lessor")
        log.addHandler(handler)
        try:
            with self.client.watch(name, since=since) as watch:
                for event in watch:
                    caller.told.append(event.kind)
        except lessor.NotAllowed, lessor.KeyRefused:
            caller.told.append(TROUBLE)
        finally:
            log.removeHandler(handler)


class Shell(Route):
    def _start(self, command: str, *arguments: str, **streams: int) -> "subprocess.Popen[str]":
        line = [sys.executable, "-m", "lessor", command, "--endpoints", self.url, "--key", str(self.key), *arguments]
        process = subprocess.Popen(line, text=True, **{"stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | streams)
        self.stack.callback(process.kill)
        return process

    def _hold(self, caller: Caller, name: str, ttl: float) -> None:
        job = (sys.executable, "-c", "print(flush=True); input()")
        with self._start("lock", name, "--ttl", str(ttl), "--", *job, stdin=subprocess.PIPE) as process:
            if process.stdout.readline():
                caller.told.append(GRANTED)
                while process.poll() is None and not caller.is_done.wait(0.02):
                    pass
            _, errors = process.communicate("\n")
        if process.returncode:
            by_text = next((word for text, word in _BY_TEXT.items() if text in errors), errors)
            caller.told.append(LOST if process.returncode == 122 else by_text)

    def _watch(self, caller: Caller, name: str, since: int) -> None:
        with self._start("watch", name, "--since", str(since), "--json", stderr=subprocess.STDOUT) as process:
            for line in process.stdout:
                if not line.endswith("watching\n"):
                    caller.told.append(json.loads(line)["kind"] if line.startswith("{") else TROUBLE)


class _Web(Route):
    def __init__(self, stack: ExitStack, url: str, key: Path) -> None:
        super().__init__(stack, url, key)
        _, address = stack.enter_context(run_web_process(url, "--key", str(key), "--anonymous", "--port", "0"))
        self.web = WebClient(int(address.strip("/").rpartition(":")[2]))


class Http(_Web):
    """Follows docs/reference/web.md."""

    def _hold(self, caller: Caller, name: str, ttl: float) -> None:
        request, key = {"name": name, "ttl": ttl, "timeout": 2}, {"Idempotency-Key": str(uuid.uuid4())}
        while True:
            sent = time.monotonic()
            status, _, content = self.web.request("POST", "/api/leases", request, key)
            if (body := json.loads(content)).get("code") not in ("busy", "unavailable") or caller.is_done.is_set():
                break
        caller.told.append(GRANTED if status == 201 else _BY_CODE[body["code"]])
        if status != 201:
            return
        route, deadline = f"/api/leases/{body['token']}", sent + body["waited"] + body["expires_in"]
        while not caller.is_done.wait(0.5):
            sent = time.monotonic()
            status, _, content = self.web.request("POST", f"{route}/renew")
            if status == 200:
                deadline = sent + json.loads(content)["expires_in"]
            elif status == 404 or time.monotonic() >= deadline:
                caller.told.append(LOST)
                return
        assert json.loads(self.web.request("DELETE", route)[2])["released"]

    def _watch(self, caller: Caller, name: str, since: int) -> None:
        while not caller.is_done.wait(0.2):  # as `EventSource` does
            connection = http.client.HTTPConnection(self.web.address)
            with suppress(OSError, http.client.HTTPException):
                connection.request("GET", f"/api/events?name={name}&since={since}")
                response, kind = connection.getresponse(), ""
                for line in response if response.status == 200 else [b"event: error", b"data: {}"]:
                    field, _, text = line.decode().strip().partition(": ")
                    if field == "id":
                        since = int(text)
                    elif field == "event":
                        kind = text
                    elif field == "data":
                        caller.told.append(TROUBLE if kind == "error" else json.loads(text)["kind"])
            connection.close()


class WebSocket(_Web):
    can_watch = False

    def _hold(self, caller: Caller, name: str, ttl: float) -> None:
        try:
            self._converse(caller, name, ttl)
        except InvalidStatus as error:
            caller.told.append(_BY_CODE[error.response.headers["Lessor-Error-Code"]])

    def _converse(self, caller: Caller, name: str, ttl: float) -> None:
        namespace, abandon_ms = self.url.rpartition("/")[2], max(0, int((ttl - 3) / 1.5 * 1000))
        with self.web.websocket(f"namespace={namespace}&abandon-timeout-ms={abandon_ms}") as socket:
            socket.send(json.dumps({"action": "lock", "resources": [{"type": "write", "path": [name]}]}))
            while not caller.is_done.is_set():
                try:
                    if '"acquired"' in socket.recv(timeout=0.02):
                        caller.told.append(GRANTED)
                except TimeoutError:
                    pass
                except ConnectionClosed as closed:
                    caller.told.append(_BY_CODE[closed.rcvd.reason])
                    return
            socket.send('{"action": "release"}')
            socket.recv(timeout=60)


ROUTES = (Python, Shell, Http, WebSocket)
