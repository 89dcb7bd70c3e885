"""Holds leases and acquires others until the file FILE exists: `python -m tests.deploy.steady_load FILE`.

It fails if a request fails, or if a lease is lost or granted twice.
"""

import os
import sys
import threading
from pathlib import Path

from bench.upgrade import Load

from ..support.waiting import until


def main(stop: Path) -> None:
    # The timeouts are longer than a machine stalls. The pause leaves CPU time for the restarts.
    load = Load(os.environ["LESSOR_ENDPOINTS"], ttl=60, session_timeout=120, pause=0.1)
    threading.excepthook = lambda failure: load.violations.append(repr(failure.exc_value))
    with load.running(workers=1):
        print("running", flush=True)
        until(stop.exists, "the test ends the load", timeout=600, interval=0.2)
        granted = len(load.granted_at)
        until(lambda: load.violations or len(load.granted_at) > granted, "another grant")
    assert load.violations == []
    print(f"{granted} grants, with a longest pause of {load.longest_pause(load.granted_at[0]):.1f} s")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
