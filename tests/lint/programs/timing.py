"""Prints the default request timeouts and the delays of progress messages, in seconds. It connects to nothing."""

import json
import logging

import lessor
from lessor.cli import polling
from lessor.cli.app import build_parser
from lessor.cli.commands.lock import acquire
from lessor.client.shared.engine import progress_log


def measure():
    lessor.configure("127.0.0.1")
    clients = {
        "connect": lessor.connect("127.0.0.1"),
        "aio.connect": lessor.aio.connect("127.0.0.1"),
        "configure": lessor.default_client(),
    }
    timeouts = {name: client._connection.request_timeout_ms / 1000 for name, client in clients.items()}
    timeouts["command"] = build_parser("ls").commands["ls"].default_options().request_timeout
    delays = [acquire.FIRST_WARNING_MS / 1000, polling.PROGRESS_INTERVAL_S]
    warning = logging.makeLogRecord({"msg": "waiting for the lock service at h1"})
    return {"timeouts": timeouts, "progress": delays, "warns": bool(progress_log.lock_log.filter(warning))}


if __name__ == "__main__":
    print(json.dumps(measure()))
