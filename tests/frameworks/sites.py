"""Helpers for tests that run the manual's examples under a web server."""

import ast
import re
import subprocess
from collections.abc import Iterable

from ..docs.manual import Example, example
from ..docs.running import runnable
from ..support.sockets import HOST
from ..support.waiting import until
from .recipe import Recipe

HEADERS = {"Idempotency-Key": "k1", "Content-Type": "application/json"}


def without_demonstrations(blocks: Iterable[Example]) -> str:
    """Return the examples as one module, without the statements that try them out."""
    statements = [node for block in blocks for node in ast.parse(block.text).body]
    kept = [node for node in statements if not isinstance(node, ast.With | ast.For)]
    return "".join(text + "\n" for text in map(ast.unparse, kept) if not text.startswith("print("))


def fastapi_guide() -> str:
    """Return the module that defines the guide's application, `api`."""
    return without_demonstrations(runnable(example("def lock_export").page))


def replace_once(text: str, old: str, new: str) -> str:
    assert text.count(old) == 1, f"the example no longer has exactly one {old!r}"
    return text.replace(old, new)


def wait_for_port(site: Recipe, server: "subprocess.Popen[str]") -> int:
    """Return the port that gunicorn or uvicorn was given by the operating system."""
    address = re.compile(rf"http://{re.escape(HOST)}:(\d+) ")
    until(lambda: address.search(site.read_output(server)) or server.poll() is not None, "the server listens")
    assert server.poll() is None, site.read_output(server)
    return int(address.findall(site.read_output(server))[0])
