"""Connects each kind of client to LESSOR_ENDPOINTS: the secret, the key in SHOP_KEY, `lessor web` and a watch.

Each holds a lease. For each line on stdin, each takes a new lock, and a line of JSON reports the outcome. This runs
inside containers as `python -c`, so it imports nothing from the tests.
"""

import json
import os
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection

import lessor

PATIENCE_S = 180
"""Every TTL and timeout. It is longer than a restart on a machine that stalls."""


class Python:
    def __init__(self, stack, **options):
        self.client = stack.enter_context(
            lessor.connect(session_timeout=PATIENCE_S, request_timeout=PATIENCE_S, **options)
        )
        self._kept = self.client.acquire(f"kept-{os.urandom(4).hex()}", ttl=PATIENCE_S)

    def lock(self, name):
        with self.client.lock(name, ttl=PATIENCE_S, timeout=PATIENCE_S) as lease:
            return lease.token

    def renew(self):
        try:
            self._kept.renew()
        except lessor.LeaseLost:
            return False
        return True


class Web:
    def __init__(self, stack):
        command = [sys.executable, "-m", "lessor", "web", "--port", "0"]
        self._token = os.urandom(32).hex()
        environment = os.environ | {"LESSOR_ACCESS_TOKEN": self._token}
        server = stack.enter_context(subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=environment))
        stack.callback(server.terminate)
        self._address = next(line for line in server.stderr if "listening at" in line).split("//")[1].strip()
        threading.Thread(target=sys.stderr.writelines, args=(server.stderr,), daemon=True).start()
        self._kept = self._acquire(f"kept-{os.urandom(4).hex()}")

    def lock(self, name):
        token = self._acquire(name)
        self._request("DELETE", f"/api/leases/{token}")
        return token

    def renew(self):
        response = self._request("POST", f"/api/leases/{self._kept}/renew")
        assert response.get("code") in (None, "not_held"), response
        return "code" not in response

    def _acquire(self, name):
        response = self._request("POST", "/api/leases", {"name": name, "ttl": PATIENCE_S, "timeout": 60})
        assert "token" in response, response
        return response["token"]

    def _request(self, method, path, body=None):
        headers = {"Authorization": f"Bearer {self._token}", "Idempotency-Key": os.urandom(16).hex()}
        deadline = time.monotonic() + PATIENCE_S
        while True:
            with closing(HTTPConnection(self._address, timeout=PATIENCE_S)) as connection:
                connection.request(method, path, json.dumps(body or {}), headers)
                response = json.load(connection.getresponse())
            if response.get("code") != "unavailable" or time.monotonic() > deadline:
                return response


class Watcher:
    def __init__(self, client):
        self.resets, self._tokens, self._changed = 0, set(), threading.Condition()
        watch = client.watch("turn", since=client.revision())
        threading.Thread(target=self._run, args=(watch,), daemon=True).start()

    def wait_for(self, token, resets):
        """Return whether the watch reports this grant, or a reset after the first `resets`, which may cover it."""
        with self._changed:
            return self._changed.wait_for(lambda: token in self._tokens or self.resets > resets, PATIENCE_S)

    def _run(self, watch):
        with suppress(lessor.ClientClosed):
            for event in watch:
                with self._changed:
                    if isinstance(event, lessor.Missed):
                        self.resets += event.reset
                    else:
                        self._tokens.add(event.token)
                    self._changed.notify_all()


def main():
    with ExitStack() as stack:
        clients = {"secret": Python(stack), "key": Python(stack, key=os.environ["SHOP_KEY"]), "web": Web(stack)}
        watcher, resets = Watcher(clients["key"].client), 0
        for _ in sys.stdin:
            assert watcher.wait_for(clients["secret"].lock("turn"), resets)
            tokens = [client.lock("turn") for client in clients.values()]
            assert all(watcher.wait_for(token, watcher.resets) for token in tokens)
            holding = [kind for kind, client in clients.items() if client.renew()]
            report = {"tokens": tokens, "holding": holding, "was_reset": watcher.resets > resets}
            resets = watcher.resets
            print(json.dumps(report), flush=True)


if __name__ == "__main__":
    main()
