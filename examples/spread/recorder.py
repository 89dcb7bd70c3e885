"""A spread's handler that runs a subprocess. It notices when that process dies, and ends it before the shard moves.

Linux's `setpriv` kills the child when the thread that started it ends. Without it, the child survives `kill -9` of its
replica, and works on beside the new owner. Calling `prctl` in a `preexec_fn` instead can deadlock.

`setpriv` misses grandchildren, a child that switches users, and a replica that dies just as the child starts. To cover
those, make the replica the main process of a container or a systemd service. On Windows, use a job object. On macOS,
pass `stdin=subprocess.PIPE`, and have the child exit at the end of its input.
"""

import subprocess


def record(shard):
    child = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", "./record-feed", str(shard.name)])
    try:
        while shard.active:
            if child.poll() is not None:
                raise RuntimeError(f"record-feed exited with {child.returncode}")  # the handler is started again
            shard.sleep(1)
    finally:
        child.terminate()
        try:
            child.wait(timeout=5)
        except subprocess.TimeoutExpired:
            child.kill()
            child.wait()
