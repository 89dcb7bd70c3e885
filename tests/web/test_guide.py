"""The HTTP guide shows what a real server answers, and the HTTP reference is current."""

import json
import re
import shlex
import shutil
import subprocess
from contextlib import closing
from http.client import HTTPConnection

import pytest

import lessor
from lessor.web.errors import ERROR_KINDS
from tools.docs_http import render_page

from ..docs.manual import PAGES, example
from ..docs.output import matches
from .conftest import WebClient


@pytest.fixture(scope="module")
def loop() -> str:
    """Replay the guide only once, because it leaves a lease behind."""
    return "asyncio"


@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
def test_the_exchange_is_that_of_a_real_server(web: WebClient) -> None:
    session = "".join(block.text for block in PAGES["docs/web.md"].examples if block.language == "console")
    steps = re.findall(r"^\$ (.*)\n(.*)$", session, re.MULTILINE)
    assert len(steps) * 2 == len(session.splitlines()) > 0
    token = ""
    for line, shown in steps:
        command = shlex.split(re.sub(r"\d{16}", token, line).replace("127.0.0.1:9009", web.address))
        printed = subprocess.check_output([*command, "-sS", "--noproxy", "*"], text=True, timeout=60)
        assert matches(re.sub(r"\d+\.\d+", "…", shown), printed), printed  # the durations vary
        token = token or str(json.loads(printed)["token"])


def test_the_event_is_that_of_a_real_stream(web: WebClient, service: str) -> None:
    with closing(HTTPConnection(web.address, timeout=60)) as connection, lessor.connect(service, "events") as client:
        client.acquire("nightly-report").release()
        connection.request("GET", "/api/events?namespace=events&name=nightly-report&since=0")
        lines = map(bytes.decode, connection.getresponse())
        printed = next(line for line in lines if line == "event: event\n") + next(lines) + next(lines)
    assert matches(example("event: event\n").text, printed), printed


def test_the_reference_is_current() -> None:
    assert PAGES["docs/http-reference.md"].text == render_page(), "run `python tools/docs_http.py`"


def test_the_reference_explains_every_field_and_error() -> None:
    lines = render_page().splitlines()
    assert [line for line in lines if line.endswith("|  |")] == [], "add them to web/api/field_descriptions.py"
    assert {f"| `{kind.code}` | {kind.status} | {kind.meaning} |" for kind in ERROR_KINDS.values()} <= set(lines)
