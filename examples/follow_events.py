"""Prints the revision, kind and name of each event in a namespace, and continues where it stopped after a restart.

    python follow_events.py lessor://127.0.0.1:7411/shop position.txt

It saves its position in the file after it has handled an event. If it crashes between those two steps, it handles that
event again when it restarts, so make your own handling safe to repeat. See docs/reference/feed.md#watches.
"""

import sys
from pathlib import Path

import lessor

saved = Path(sys.argv[2])  # URL FILE, with any key in LESSOR_KEY
since = int(saved.read_text()) if saved.exists() else None
with lessor.connect(sys.argv[1]) as client, client.watch((), below=True, since=since) as watch:
    while True:
        draft = saved.with_suffix(".new")
        draft.write_text(str(watch.revision))
        draft.replace(saved)
        event = watch.next(timeout=10)
        if isinstance(event, lessor.Missed):
            print(event, flush=True)
        elif event is not None:
            print(event.revision, event.kind, "/".join(event.path), flush=True)
