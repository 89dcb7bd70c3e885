"""A headless Chromium, if one is installed, controlled by its DevTools protocol."""

import base64
import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from websockets.sync.client import ClientConnection, connect

from ..support.waiting import until

CHROMIUM = shutil.which("chromium")

NOWHERE = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
"""Lets the browser connect only to this machine."""

QUIET = (
    "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking "
    "--disable-component-update --disable-sync --disable-default-apps --remote-debugging-port=0"
).split()

PAGE_HAS_CHANGED = -32_000
"""The code of the error if the script's page ends before its answer is sent."""


class Page:
    """One tab."""

    def __init__(self, connection: ClientConnection) -> None:
        self._connection = connection
        self._number = 0

    def call(self, method: str, **parameters: Any) -> dict[str, Any]:
        answer = self._ask(method, parameters)
        assert "error" not in answer, answer
        result: dict[str, Any] = answer["result"]
        return result

    def _ask(self, method: str, parameters: dict[str, Any]) -> dict[str, Any]:
        self._number += 1
        self._connection.send(json.dumps({"id": self._number, "method": method, "params": parameters}))
        while True:
            told: dict[str, Any] = json.loads(self._connection.recv(timeout=60))
            if told.get("id") == self._number:
                return told

    def open(self, address: str, width: int = 1_400, height: int = 900) -> None:
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        self.call("Page.navigate", url=address)

    def run(self, script: str) -> Any:
        """Run JavaScript, and return its value, or None if it failed, as it does while another page is loaded."""
        answer = self._ask("Runtime.evaluate", {"expression": script, "returnByValue": True, "awaitPromise": True})
        if answer.get("error", {}).get("code") == PAGE_HAS_CHANGED:
            return None
        assert "error" not in answer, answer
        found = answer["result"]
        return None if "exceptionDetails" in found else found["result"].get("value")

    def text(self, selector: str) -> str:
        return str(self.run(f"document.querySelector({selector!r}).innerText") or "")

    def wait_for(self, selector: str, *words: str) -> str:
        """Wait until an element contains these words in this order, and return its text."""

        wanted = re.compile(".*".join(map(re.escape, words)), re.DOTALL)

        def look() -> str | None:
            text = self.text(selector)
            return text if wanted.search(text) else None

        return until(look, f"{selector} has {words}")

    def picture(self, path: Path) -> None:
        path.write_bytes(base64.b64decode(self.call("Page.captureScreenshot")["data"]))


@contextmanager
def browsing(directory: Path) -> Iterator[Page]:
    """Start the browser with an empty profile in this directory."""
    assert CHROMIUM is not None
    as_root = ["--no-sandbox"] if os.geteuid() == 0 else []  # Chromium does not run as root with its sandbox
    command = [CHROMIUM, *QUIET, NOWHERE, *as_root, f"--user-data-dir={directory}", "about:blank"]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        place = directory / "DevToolsActivePort"
        port, path = until(lambda: (place.exists() and place.read_text().split()) or None, "the browser has started")
        with connect(f"ws://127.0.0.1:{port}{path}", proxy=None, max_size=None) as root:
            targets = Page(root).call("Target.getTargets")["targetInfos"]
            (tab,) = [target["targetId"] for target in targets if target["type"] == "page"]
            with connect(f"ws://127.0.0.1:{port}/devtools/page/{tab}", proxy=None, max_size=None) as connection:
                yield Page(connection)
    finally:
        process.terminate()
        process.wait()
