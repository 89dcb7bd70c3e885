"""Shares one node between the workers of a pytest-xdist run, and shuts the workers down cleanly on SIGTERM."""

import os
import signal
import threading
from contextlib import suppress
from functools import partial
from typing import Any

import pytest

from ..client.shared.settings.location import ENDPOINTS_VARIABLE, KEY_VARIABLE
from ..platforms.fd_limits import raise_fd_limit
from .continued import ContinuedNode


def share_node(config: pytest.Config) -> None:
    """Start a node for this test run. In every worker, LESSOR_ENDPOINTS names it.

    Call this from `pytest_configure` in a conftest.py. If LESSOR_ENDPOINTS is already set, no node is started: the
    tests use that service, and share its locks and marks with all its other clients. pytest's output then says so.

    After this call, SIGTERM acts like Ctrl-C: every process tears down its fixtures, which releases their locks.
    """
    handler = _SigtermHandler()
    config.pluginmanager.register(handler, "lessor-shared-node")
    if threading.current_thread() is threading.main_thread():
        previous = signal.signal(signal.SIGTERM, handler.interrupt)
        config.add_cleanup(partial(_restore_handler, previous))
    if not os.environ.get(ENDPOINTS_VARIABLE):  # the workers inherit it
        raise_fd_limit()
        node = ContinuedNode()
        os.environ.pop(KEY_VARIABLE, None)  # this node accepts only the secret, if there is one
        os.environ[ENDPOINTS_VARIABLE] = node.endpoints
        config.add_cleanup(partial(_stop_node, node))
    elif not hasattr(config, "workerinput"):
        config.pluginmanager.register(_ServiceNotice(os.environ[ENDPOINTS_VARIABLE]), "lessor-service-notice")


def _restore_handler(handler: Any) -> None:
    signal.signal(signal.SIGTERM, handler)


def _stop_node(node: ContinuedNode) -> None:
    del os.environ[ENDPOINTS_VARIABLE]
    node.stop()


class _ServiceNotice:
    """Names the service that the tests use. A Python warning would fail the runs that choose it under `-W error`."""

    def __init__(self, endpoints: str) -> None:
        self._text = (
            f"lessor: share_node started no node, because {ENDPOINTS_VARIABLE} is set. The tests use the real locks, "
            f"jobs and rate limits at {endpoints}; to give them a node of their own, unset that variable"
        )

    def pytest_report_header(self) -> str:
        return self._text

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        """Repeat the notice, because the header is missing under `-q`, or if the conftest.py is loaded late."""
        terminalreporter.write_line(self._text, yellow=True)


class _SigtermHandler:
    """Forwards SIGTERM to local pytest-xdist workers, and turns it into KeyboardInterrupt in this process."""

    def __init__(self) -> None:
        self._worker_pids: list[int] = []

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_newgateway(self, gateway: Any) -> None:
        if gateway.spec.popen:  # all other workers are remote
            self._worker_pids.append(gateway._rinfo().pid)  # noqa: SLF001 - xdist does the same

    @pytest.hookimpl(tryfirst=True)
    def pytest_sessionfinish(self) -> None:
        self._worker_pids.clear()  # xdist is about to stop the workers, and their PIDs may be reused

    def interrupt(self, *_: object) -> None:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)  # a second signal must not interrupt fixture teardown
        for pid in self._worker_pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
        raise KeyboardInterrupt
