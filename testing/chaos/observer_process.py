"""An observer process of a chaos run. Records the event feed up to a final revision, which it reads from stdin."""

import sys
import threading
from typing import Final

from ...client.sansio.watch import Missed
from ...client.sync.client import connect
from ...core.wire import causes
from .config import ProcessConfig
from .history import FeedEvent, FeedGap, ProcessExit, Recorder, ReportedDeath, now, run_main

POLL_INTERVAL_S: Final = 0.5
CATCH_UP_TIMEOUT_S: Final = 60.0


def main(config: ProcessConfig) -> None:
    """Watch every path under the run's prefix."""
    recorder = Recorder(config.history_path)
    final_revision: list[int] = []  # empty until the final revision arrives
    threading.Thread(target=lambda: final_revision.append(int(sys.stdin.readline() or 0)), daemon=True).start()
    deadline = 0.0
    with (
        connect(config.endpoints, config.namespace, holder=config.name) as client,
        client.watch((config.prefix,), below=True, since=config.start_revision) as watch,
    ):
        while not final_revision or watch.revision < final_revision[0]:
            event = watch.next(timeout=POLL_INTERVAL_S)
            if isinstance(event, Missed):
                recorder.add(FeedGap(config.name, event.first, event.last))
            elif event is not None:
                recorder.add(
                    FeedEvent(
                        config.name, event.revision, event.kind, event.path, event.token, event.claim, event.holder
                    )
                )
                if event.cause == causes.HOLDER_DIED:
                    recorder.add(ReportedDeath(event.holder, event.token))
            if final_revision and not deadline:
                deadline = now() + CATCH_UP_TIMEOUT_S
            if deadline and now() > deadline:
                break
        failure = (
            f"the feed stalled at revision {watch.revision} of {final_revision[0]}"
            if watch.revision < final_revision[0]
            else ""
        )
        recorder.add(ProcessExit(config.name, failure))


if __name__ == "__main__":
    run_main(main)
