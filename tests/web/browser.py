"""Drives a headless Chromium, if one is installed, over the DevTools protocol."""

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any

from websockets.sync.client import ClientConnection, connect

from ..support.waiting import until

CHROMIUM = shutil.which("chromium")

LOOPBACK_ONLY = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
"""Restricts the browser to loopback connections."""

NO_SANDBOX = "--no-sandbox"
"""Chromium's sandbox does not run as root, and its setuid helper does not run under a seccomp filter."""

WITHOUT_NETLINK = (sys.executable, "-I", str(Path(__file__).with_name("without_netlink.py")))

HEADLESS_FLAGS = (
    "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking "
    "--disable-component-update --disable-sync --disable-default-apps --remote-debugging-port=0"
).split()

PAGE_UNLOADED = -32_000
"""The error code when the page unloads before a script's result is sent."""

SHIFT, CONTROL = 8, 2
"""Bits of the protocol's `modifiers` field."""


class Page:
    """A browser tab. `errors` collects uncaught exceptions and violations of the Content-Security-Policy."""

    def __init__(self, connection: ClientConnection) -> None:
        self._connection = connection
        self._request_id = 0
        self.errors: list[str] = []

    def call(self, method: str, **parameters: Any) -> dict[str, Any]:
        response = self._request(method, parameters)
        assert "error" not in response, response
        result: dict[str, Any] = response["result"]
        return result

    def _request(self, method: str, parameters: dict[str, Any]) -> dict[str, Any]:
        self._request_id += 1
        self._connection.send(json.dumps({"id": self._request_id, "method": method, "params": parameters}))
        while True:
            message: dict[str, Any] = json.loads(self._connection.recv(timeout=60))
            if message.get("id") == self._request_id:
                return message
            if message.get("method") == "Runtime.exceptionThrown":
                self.errors.append(json.dumps(message["params"]["exceptionDetails"]))
            elif message.get("method") == "Log.entryAdded" and message["params"]["entry"]["source"] == "security":
                self.errors.append(message["params"]["entry"]["text"])

    def open(self, url: str, width: int = 1_400, height: int = 900) -> None:
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        self.call("Page.navigate", url=url)

    def evaluate(self, script: str) -> Any:
        """Evaluate JavaScript and return its value. Return None on failure, which is expected during navigation."""
        response = self._request(
            "Runtime.evaluate", {"expression": script, "returnByValue": True, "awaitPromise": True}
        )
        if response.get("error", {}).get("code") == PAGE_UNLOADED:
            return None
        assert "error" not in response, response
        result = response["result"]
        return None if "exceptionDetails" in result else result["result"].get("value")

    def text(self, selector: str) -> str:
        return str(self.evaluate(f"document.querySelector({selector!r}).innerText") or "")

    def texts(self, selector: str) -> list[str]:
        return list(
            self.evaluate(f"[...document.querySelectorAll({selector!r})].map((node) => node.textContent.trim())")
        )

    def wait_until(self, script: str) -> Any:
        """Wait until a JavaScript expression is truthy, and return its value."""
        return until(lambda: self.evaluate(script) or None, script)

    def box(self, selector: str) -> dict[str, float]:
        """Wait for an element, and return its bounding rectangle."""
        return dict(self.wait_until(f"document.querySelector({selector!r}).getBoundingClientRect().toJSON()"))

    def click(self, selector: str) -> None:
        self.wait_until(f"document.querySelector({selector!r}).click() ?? true")

    def focus(self, selector: str) -> None:
        self.wait_until(f"document.querySelector({selector!r}).focus() ?? true")

    def type(self, selector: str, text: str) -> None:
        self.focus(selector)
        self.call("Input.insertText", text=text)

    def select(self, selector: str, value: str) -> None:
        self.focus(selector)
        self.evaluate(f"document.activeElement.value = {value!r}")
        self.evaluate("document.activeElement.dispatchEvent(new Event('change'))")

    def press(self, key: str, modifiers: int = 0) -> None:
        text = "\r" if key == "Enter" else ""  # without its text, Enter does not submit a form
        self.call("Input.dispatchKeyEvent", type="keyDown", key=key, text=text, modifiers=modifiers)
        self.call("Input.dispatchKeyEvent", type="keyUp", key=key, modifiers=modifiers)

    def mouse(self, action: str, x: float, y: float, **parameters: Any) -> None:
        """Send a mouse event. `action` is Moved, Pressed, Released or Wheel."""
        self.call("Input.dispatchMouseEvent", type=f"mouse{action}", x=x, y=y, **parameters)

    def hover(self, selector: str) -> None:
        box = self.box(selector)
        self.mouse("Moved", box["x"] + box["width"] / 2, box["y"] + box["height"] / 2)

    @contextmanager
    def preload(self, script: str) -> Iterator[None]:
        """Run a script before the page's own, in every page that is opened inside the block."""
        handle = self.call("Page.addScriptToEvaluateOnNewDocument", source=script)
        try:
            yield
        finally:
            self.call("Page.removeScriptToEvaluateOnNewDocument", **handle)

    def wait_for(self, selector: str, *texts: str) -> str:
        """Wait until an element contains these strings in this order, and return its text."""

        pattern = re.compile(".*".join(map(re.escape, texts)), re.DOTALL)

        def matching_text() -> str | None:
            text = self.text(selector)
            return text if pattern.search(text) else None

        return until(matching_text, f"{selector} contains {texts}")


def stub_api(page: Page, route: str, body: Any, status: int = 200) -> "AbstractContextManager[None]":
    """Respond to the page's requests for one route with a fixed response."""
    return page.preload(f"""{{
        const original = fetch;
        window.fetch = async (url, options) => url.startsWith("api/{route}")
            ? Response.json({json.dumps(body)}, {{ status: {status} }}) : original(url, options);
    }}""")


def navigate(page: Page, href: str) -> None:
    """Change the view without reloading the page, which is much faster."""
    page.evaluate(f"history.pushState(null, '', {href!r}); dispatchEvent(new PopStateEvent('popstate'))")


@contextmanager
def launch_browser(directory: Path) -> Iterator[Page]:
    """Start the browser with a fresh profile in `directory`."""
    assert CHROMIUM is not None
    command = [CHROMIUM, *HEADLESS_FLAGS, LOOPBACK_ONLY, NO_SANDBOX, f"--user-data-dir={directory}", "about:blank"]
    process = subprocess.Popen([*WITHOUT_NETLINK, *command], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        port_file = directory / "DevToolsActivePort"
        port, path = until(
            lambda: (port_file.exists() and port_file.read_text().split()) or None, "the browser has started"
        )
        with connect(f"ws://127.0.0.1:{port}{path}", proxy=None, max_size=None) as root:
            targets = Page(root).call("Target.getTargets")["targetInfos"]
            (tab,) = [target["targetId"] for target in targets if target["type"] == "page"]
            with connect(
                f"ws://127.0.0.1:{port}/devtools/page/{tab}", proxy=None, max_size=None, max_queue=None
            ) as connection:
                page = Page(connection)
                for domain in ("Page", "Runtime", "Log"):
                    page.call(f"{domain}.enable")
                yield page
    finally:
        process.terminate()
        process.wait()
