"""Checks that a node notices a closed connection, whatever its transport."""

import subprocess
import sys

import lessor
from lessor.core.wire.commands import ListClaims

from .waiting import until

WAITER = """
import sys, lessor
client = lessor.connect(sys.argv[1], session_timeout=600)
client.session_ticket()  # or a local directory would end the session with the process
client.acquire("job", ttl=600)
"""


def check_killed_waiter_is_passed_over(endpoints):
    def list_claims():
        return client._execute(ListClaims("default", 0, 10)).claims

    with lessor.connect(endpoints, session_timeout=600) as client:
        with client.lock("job", ttl=600), subprocess.Popen([sys.executable, "-c", WAITER, endpoints]) as waiter:
            try:
                until(lambda: len(list_claims()) == 2, "the waiter is queued")
            finally:
                waiter.kill()
            until(lambda: list_claims()[1].unresponsive_since_ms, "the node has noticed")
        client.acquire("job", timeout=60)
