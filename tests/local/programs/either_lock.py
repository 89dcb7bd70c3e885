"""Takes locks with `filelock` or lessor, and holds them until stdin is closed.

usage: either_lock.py LIBRARY DIRECTORY [HOST_NAME]

Each line of input is a name and a timeout. Each answer is "acquired", "busy" or an error.
"""

import socket
import sys
from contextlib import ExitStack

library, directory, *host_name = sys.argv[1:]
if host_name:
    socket.gethostname = lambda: host_name[0]

if library == "filelock":
    import filelock

    def acquire(name, timeout):
        lock = filelock.FileLock(f"{directory}/{name}.lock")
        try:
            lock.acquire(timeout=timeout)
        except filelock.Timeout:
            return None
        return lock

else:
    import lessor

    # Nothing expires during a test, so only the death of its holder can free a lock.
    lessor.configure(f"local:{directory}", request_timeout=60, session_timeout=1800)

    def acquire(name, timeout):
        lock = lessor.lock(name, ttl=3600)
        return lock if lock.acquire(timeout=timeout) else None


with ExitStack() as held:
    for line in sys.stdin:
        name, timeout = line.split()
        try:
            lock = acquire(name, float(timeout))
        except Exception as error:  # noqa: BLE001 - the test shows it
            print(repr(error), flush=True)
            continue
        if lock is not None:
            held.callback(lock.release)
        print("busy" if lock is None else "acquired", flush=True)
