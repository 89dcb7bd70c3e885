"""The `lessor keys` commands print what the manual shows, against a server that has a secret."""

import os
import re
import secrets
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path

import pytest

from lessor.cli.app import main

from ..cli.commands import serving
from ..support.sockets import free_port
from ..support.upgrades import wait_for_upgrade
from .manual import PAGES, example, manual_text
from .output import matches


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    port = free_port()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "200")
    monkeypatch.setenv("LESSOR_SECRET", secrets.token_hex(32))
    monkeypatch.setenv("LESSOR_ENDPOINTS", f"lessor://127.0.0.1:{port}/shop")
    with serving("serve", "--data", "data", "--port", str(port)):
        wait_for_upgrade([f"tcp://127.0.0.1:{port}"])
        yield


@pytest.mark.deep
@pytest.mark.usefixtures("server")
def test_the_console_blocks_of_the_security_guide() -> None:
    for command, shown in PAGES["docs/operations/security.md"].console_steps:
        with redirect_stdout(StringIO()) as terminal, redirect_stderr(terminal):
            code = main(shlex.split(command.removeprefix("lessor ")))
        printed = terminal.getvalue()
        assert matches(shown, printed), f"$ {command}\n{printed}"
        assert code == 0


@pytest.mark.deep
@pytest.mark.usefixtures("server")
def test_a_key_that_is_issued_into_a_file_takes_a_lock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    block = example("lessor keys issue shop", ">shop.key")
    printed = subprocess.check_output(["sh", "-ec", block.text], stderr=subprocess.STDOUT, text=True, timeout=120)
    assert printed == block.output


def test_the_manual_shows_no_whole_key() -> None:
    assert not re.search(r"lessor-key:[^:\s]+:[0-9a-f]{64}", manual_text())
