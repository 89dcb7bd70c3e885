"""Leaves behind the claims of a killed process."""

import subprocess
import sys

from .waiting import until

PROGRAM = """
import sys, lessor
client = lessor.connect(sys.argv[1], sys.argv[2], session_timeout=float(sys.argv[3]))
leases = client.acquire("crashed", ttl=600), client.acquire("deliberate", ttl=600, detached=True)
client.lock_any(["crashed", "deliberate"], count=2).acquire()
"""


def crash_while_holding_and_waiting(client, endpoints, session_timeout):
    """The process holds "crashed" and the detached "deliberate", and waits for both as a pool."""
    with subprocess.Popen(
        [sys.executable, "-c", PROGRAM, endpoints, client.namespace, str(session_timeout)]
    ) as process:
        try:
            until(lambda: any(view.waiting for view in client.leases()), "the process waits")
        finally:
            process.kill()
    until(lambda: all(view.passed_over for view in client.leases() if view.waiting), "its claim is passed over")
