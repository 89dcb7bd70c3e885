"""The HTTP guide shows what a real server answers, and the HTTP reference is current."""

import re
import shlex
import shutil
import subprocess
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from itertools import islice
from pathlib import Path

import pytest

import lessor
from lessor.web.errors import ERROR_KINDS
from tools.docs_http import render_pages

from ..cli.commands import lessor_process, read_until, serving
from ..docs.manual import PAGES, example
from ..docs.output import matches, to_pattern
from ..support.sockets import free_port
from .conftest import WebClient

TOKEN = re.compile(r'(?:(?<="token":)|(?<=token )|(?<=/leases/))\d+')
DURATION = re.compile(r'(?<=":)\d+\.\d+')


@pytest.fixture(scope="module")
def loop() -> str:
    """The output does not depend on the event loop, so one is enough."""
    return "asyncio"


class Terminals(ExitStack):
    """Runs the guide's commands on free ports, and stops its servers on exit."""

    def __init__(self) -> None:
        super().__init__()
        self._node_port, self._web_port = str(free_port()), ""
        self._variables = ""

    def run(self, command: str) -> str:
        """Return what a command prints, or what a server prints when it starts, with the ports of the guide."""
        if command.startswith("lessor serve"):
            node = self.enter_context(serving(*shlex.split(command)[1:], "--port", self._node_port))
            return "".join(islice(node.stdout, 3)).replace(self._node_port, "7411")
        if command.startswith("lessor web"):
            return self._start_web(command).replace(self._web_port, "9009")
        if assignment := re.fullmatch(r"(\w+)=(.*)", command):
            value = self.run(f"echo {assignment[2]}")
            self._variables += f"{assignment[1]}={value}"
            return ""
        command = command.replace(":9009", f":{self._web_port}").replace("curl ", r"curl -sS --noproxy '*' -w '\n' ")
        return subprocess.check_output(["sh", "-c", self._variables + command], text=True, timeout=120)

    def _start_web(self, command: str) -> str:
        self._web_port = str(free_port())
        options = ("--port", self._web_port, "--endpoints", f"127.0.0.1:{self._node_port}")
        server = self.enter_context(lessor_process(*shlex.split(command)[1:], *options))
        self.callback(server.kill)
        return read_until(server, "listening at").splitlines(keepends=True)[-1]


@pytest.mark.deep
@pytest.mark.skipif(not (shutil.which("curl") and shutil.which("openssl")), reason="needs curl and openssl")
def test_the_exchange_is_that_of_a_real_server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TMPDIR", str(tmp_path))  # a development node that is killed leaves its data there
    tokens: dict[str, str] = {}  # from the token shown to the real one
    with Terminals() as terminals:
        for command, shown in PAGES["docs/reference/web.md"].console_steps:
            printed = terminals.run(TOKEN.sub(lambda match: tokens[match[0]], command))
            for token, real in zip(TOKEN.findall(shown), TOKEN.findall(printed), strict=False):
                assert tokens.setdefault(token, real) == real, printed
            assert matches(DURATION.sub("…", TOKEN.sub("0" * 16, shown)), printed), f"$ {command}\n{printed}"
    assert tokens


def test_the_event_is_that_of_a_real_stream(web: WebClient, service: str) -> None:
    block = example("curl -N", "/api/events")
    with closing(HTTPConnection(web.address, timeout=60)) as connection, lessor.connect(service) as client:
        connection.request("GET", shlex.split(block.text)[-1].partition(":9009")[2])
        lines = map(bytes.decode, connection.getresponse())
        printed = "".join(islice(lines, 5))
        client.acquire("nightly-report").release()
        printed += next(line for line in lines if line == "event: event\n") + next(lines) + next(lines)
    assert re.fullmatch(to_pattern(block.output), printed), printed


def test_the_reference_is_current() -> None:
    for page, text in render_pages().items():
        assert PAGES[page].text == text, "run `python tools/docs_http.py`"


@pytest.mark.slow
def test_the_reference_explains_every_field_and_error() -> None:
    lines = "".join(render_pages().values()).splitlines()
    assert [line for line in lines if line.endswith("|  |")] == [], "add them to web/api/field_descriptions.py"
    assert {f"| `{kind.code}` | {kind.status} | {kind.meaning} |" for kind in ERROR_KINDS.values()} <= set(lines)
