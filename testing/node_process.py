"""Entry point of a `ProcessNode`. Reports readiness on stdout, and exits when the parent closes stdin or dies."""

import ast
import os
import signal
import sys
import threading
from pathlib import Path
from typing import NoReturn

from ..actors.node import NodeConfig
from ..storage.token_floor import TokenFloor
from ..transport.ports import AddressInUse
from .skipping import SkippingNode


def main(config_literal: str) -> int:
    """Run a node until SIGTERM. `config_literal` is the repr of a dict of `NodeConfig` fields."""
    threading.Thread(target=_exit_on_eof, name="lessor-parent", daemon=True).start()
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})  # for `sigwait`; the node's threads inherit the mask
    fields = ast.literal_eval(config_literal)
    if floor := fields.get("token_floor"):
        fields["token_floor"] = TokenFloor(*floor)
    config = NodeConfig(**fields | {"data": Path(fields["data"]), "keys": fields["keys"] and Path(fields["keys"])})
    try:
        with SkippingNode(config, on_fatal=_exit_on_failure) as node:
            node.start()
            _notify_parent("ready")
            signal.sigwait({signal.SIGTERM})
    except AddressInUse:
        _notify_parent("address in use")
        return 1
    return 0


def _notify_parent(status: str) -> None:
    sys.stdout.write(f"{status}\n")
    sys.stdout.flush()


def _exit_on_eof() -> None:
    while os.read(0, 1024):
        pass
    os._exit(0)


def _exit_on_failure(role: str, error: BaseException) -> NoReturn:
    sys.stderr.write(f"{role}: {error}\n")
    sys.stderr.flush()
    os._exit(1)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
