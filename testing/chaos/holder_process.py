"""A process of a chaos run that has a session directory, and holds one of the clients' locks until it is killed."""

import sys
from functools import partial

from ...client.sync.client import connect
from .config import HOLDER_SESSION_S, HOLDER_TTL_S, ProcessConfig
from .history import ClaimedResource, Recorder, run_main
from .recording import record_acquire


def main(config: ProcessConfig) -> None:
    recorder = Recorder(config.history_path)
    with connect(
        config.endpoints,
        config.namespace,
        holder=config.name,
        session_timeout=HOLDER_SESSION_S,
        session_dir=config.session_dir,
    ) as client:
        acquire = partial(client.acquire, config.holder_path, ttl=HOLDER_TTL_S)
        # Keep the lease referenced until the end.
        _grant = record_acquire(recorder, config.name, (ClaimedResource(config.holder_path),), HOLDER_TTL_S, acquire)
        sys.stdin.read()


if __name__ == "__main__":
    run_main(main)
