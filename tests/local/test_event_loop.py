"""The asyncio client leaves the files of local directories and session directories to other threads."""

import asyncio
import os
import subprocess
import sys
import threading

import pytest

import lessor
import lessor.aio
from lessor.client.shared import presence

from ..support.children import read_program
from ..support.platforms import needs_linux

pytestmark = [pytest.mark.slow, needs_linux("a session directory")]


@pytest.mark.parametrize("setup", ["session directory", "local directory"])
@pytest.mark.parametrize("spelling", ["absolute", "relative", "through a link"])
def test_no_entry_point_blocks_the_event_loop(node, directory, tmp_path, request, setup, spelling):
    (tmp_path / "link").symlink_to(tmp_path)
    paths = {"absolute": directory.path, "relative": "my locks", "through a link": tmp_path / "link" / "my locks"}
    settings = {"LESSOR_ENDPOINTS": f"local:{paths[spelling]}"}
    if setup == "session directory":
        url = f"{node.endpoints.replace('tcp', 'lessor')}/loop-{request.node.callspec.indices['spelling']}"
        settings = {"LESSOR_ENDPOINTS": url, "LESSOR_SESSION_DIR": str(paths[spelling])}
    command = [sys.executable, "-c", read_program(__file__, "every_async_call.py")]
    output = subprocess.check_output(command, env=os.environ | settings, cwd=tmp_path, text=True)
    assert set(output.splitlines()) == set()
    assert directory.path.is_dir()


def test_no_claim_is_sent_before_its_session_has_a_file(directory, endpoint, monkeypatch):
    create, has_begun, may_finish = presence.create_local_file, threading.Event(), threading.Event()

    def create_slowly(*arguments):
        has_begun.set()
        may_finish.wait(60)
        return create(*arguments)

    async def main():
        async with lessor.aio.connect(endpoint) as client:
            acquiring = asyncio.create_task(client.acquire("x"))
            await asyncio.to_thread(has_begun.wait, 60)
            assert not await asyncio.to_thread(observer.describe, "x")
            may_finish.set()
            await acquiring
            assert len(list(directory.sessions.iterdir())) == 2
        assert len(list(directory.sessions.iterdir())) == 1, "closing waits until the file is gone"

    with lessor.connect(endpoint) as observer, observer.lock("other"):
        monkeypatch.setattr(presence, "create_local_file", create_slowly)
        asyncio.run(main())


def test_a_link_is_resolved_once_even_if_an_event_loop_was_first(directory, tmp_path):
    directory.path.mkdir()
    (link := tmp_path / "current").symlink_to(directory.path)

    async def take_token():
        async with lessor.aio.connect(f"local:{link}") as client, client.lock("x") as lease:
            return lease.token

    first = asyncio.run(take_token())
    link.unlink()
    link.symlink_to(os.devnull)
    assert asyncio.run(take_token()) > first
    with lessor.connect(f"local:{link}") as client, client.lock("x") as lease:
        assert lease.token > first
