"""An observer of a chaos run: it records the events of the feed, up to a revision that it reads from stdin."""

import json
import sys
import threading
from pathlib import Path
from typing import Final

from ...cli.linux import end_with_parent
from ...client.sansio.watch import Missed
from ...client.sync.client import connect
from .history import Ended, Gap, Recorder, Told, end_with, now
from .names import Place

LOOK_S: Final = 0.5
CATCH_UP_S: Final = 60.0


def main(arguments: list[str]) -> int:
    """Watch everything below the prefix of the run."""
    place = Place(**json.loads(arguments[0]))
    end_with_parent(place.parent)
    recorder = Recorder(Path(place.directory, f"{place.name}.jsonl"))
    last: list[int] = []
    threading.Thread(target=lambda: last.append(int(sys.stdin.readline() or 0)), daemon=True).start()
    until = 0.0
    with (
        connect(place.endpoints, place.namespace, holder=place.name) as client,
        client.watch((place.prefix,), below=True, since=place.since) as watch,
    ):
        while not last or watch.revision < last[0]:
            told = watch.next(timeout=LOOK_S)
            if isinstance(told, Missed):
                recorder.add(Gap(place.name, told.first, told.last))
            elif told is not None:
                record = Told(place.name, told.revision, told.kind, told.path, told.token, told.claim, told.holder)
                recorder.add(record)
            until = until or (now() + CATCH_UP_S if last else 0.0)
            if until and now() > until:
                break
        behind = bool(last) and watch.revision < last[0]
        recorder.add(Ended(place.name, f"the feed stopped at revision {watch.revision} of {last[0]}" if behind else ""))
    return 0


if __name__ == "__main__":
    end_with(main)
