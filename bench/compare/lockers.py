"""The services as a worker sees them: acquire a lock, release it, keep many leases alive."""

import queue
import threading
import time
import zlib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Protocol

import lessor

TTL_S = 30
WAIT_S = 60.0
POLL_S = 0.01
"""How often a client of Redis asks again for a lock that is held: Redis has no queue for it."""

AT_ONCE = 64
"""Threads that take the leases to keep."""

CONNECTIONS_MAX = 1_024
"""A client of Redis needs one for each worker."""


class Locker(Protocol):
    """One worker's access to a lock."""

    def acquire(self) -> None:
        """Wait until the lock is held."""

    def release(self) -> None:
        """Give it back."""


class Service(Protocol):
    """A client process's connection to a service."""

    @property
    def errors(self) -> tuple[type[Exception], ...]:
        """What a request may raise."""

    def locker(self, name: str) -> Locker:
        """Return access to the lock of this name, for one worker."""

    def keep(self, count: int, ttl_s: int) -> None:
        """Take this many leases, and have them renewed from now on."""

    def close(self) -> None:
        """Disconnect."""


class _LessorLocker:
    def __init__(self, client: lessor.Client, name: str, *, wait: bool = True) -> None:
        self._client, self._name, self._wait = client, name, wait
        self._lease: Any = None

    def acquire(self) -> None:
        self._lease = self._client.acquire(self._name, TTL_S, timeout=WAIT_S)

    def release(self) -> None:
        self._lease.release(wait=self._wait)


class Lessor:
    """lessor's own client."""

    errors = (lessor.LessorError,)

    def __init__(self, endpoints: list[str]) -> None:
        """Connect to the cluster."""
        self._client = lessor.connect(endpoints, "bench")

    def locker(self, name: str) -> Locker:
        """Return access to the lock of this name."""
        return _LessorLocker(self._client, name)

    def keep(self, count: int, ttl_s: int) -> None:
        """Take leases; the client renews them by itself."""
        with ThreadPoolExecutor(AT_ONCE) as pool:
            self._leases = list(pool.map(lambda number: self._client.acquire(f"kept-{number}", ttl_s), range(count)))

    def close(self) -> None:
        """Disconnect."""
        self._client.close()


class LessorWithoutWaiting(Lessor):
    """The same, with releases that do not wait for their response. Those of the other services do."""

    def locker(self, name: str) -> Locker:
        """Return access to the lock of this name."""
        return _LessorLocker(self._client, name, wait=False)


class _EtcdLocker:
    def __init__(self, service: "Etcd", name: str) -> None:
        self._service, self._name = service, name
        self._lease = service.member.grant(TTL_S * 10)
        self._key = b""

    def acquire(self) -> None:
        self._key = self._service.ask(lambda member: member.lock(self._name, self._lease))

    def release(self) -> None:
        self._service.ask(lambda member: member.unlock(self._key))


class Etcd:
    """etcd's lock service, asked at its leader, which answers fastest."""

    def __init__(self, endpoints: list[str]) -> None:
        """Look for the leader."""
        import grpc

        from .etcd_client import Etcd as Member

        self.errors = (grpc.RpcError,)
        self._members = [Member(endpoint) for endpoint in endpoints]
        self.member = self._leader()

    def _leader(self) -> Any:
        until = time.monotonic() + WAIT_S
        while time.monotonic() < until:
            for member in self._members:
                try:
                    if member.leads():
                        return member
                except self.errors:
                    continue
        raise TimeoutError(f"no member of etcd leads after {WAIT_S:g} s")

    def ask(self, what: Callable[[Any], Any]) -> Any:
        """Ask the leader; if it has died, look for the new one."""
        try:
            return what(self.member)
        except self.errors:
            self.member = self._leader()
            raise

    def locker(self, name: str) -> Locker:
        """Return access to the lock of this name, with a lease of its own."""
        return _EtcdLocker(self, name)

    def keep(self, count: int, ttl_s: int) -> None:
        """Take leases, and renew each one three times in its life, as etcd's own clients do."""
        from .etcd_client import message

        with ThreadPoolExecutor(AT_ONCE) as pool:
            leases = list(pool.map(lambda _: self.member.grant(ttl_s), range(count)))
        requests: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        answers = self.member.keep_alive(requests)
        threading.Thread(target=lambda: [None for _ in answers], daemon=True).start()

        def renew() -> None:
            while True:
                for lease in leases:
                    requests.put(message((1, lease)))
                time.sleep(ttl_s / 3)

        threading.Thread(target=renew, daemon=True).start()

    def close(self) -> None:
        """Disconnect."""
        for member in self._members:
            member.close()


class _RedisLocker:
    def __init__(self, lock: Any) -> None:
        self._lock = lock

    def acquire(self) -> None:
        if not self._lock.acquire(blocking_timeout=WAIT_S):
            raise TimeoutError(f"not acquired within {WAIT_S:g} s")

    def release(self) -> None:
        self._lock.release()


class Redis:
    """The lock of redis-py, on one Redis: there is no quorum, and no fencing token."""

    def __init__(self, endpoints: list[str]) -> None:
        """Connect."""
        import redis

        self.errors = (redis.RedisError, TimeoutError)
        host, port = endpoints[0].split(":")
        self._client = redis.Redis(host, int(port), max_connections=CONNECTIONS_MAX)

    def locker(self, name: str) -> Locker:
        """Return access to the lock of this name."""
        return _RedisLocker(self._client.lock(name, timeout=TTL_S, sleep=POLL_S, thread_local=False))

    def keep(self, count: int, ttl_s: int) -> None:
        """Set keys that expire, and extend them three times in their life."""
        names = [f"kept-{number}" for number in range(count)]
        with self._client.pipeline(transaction=False) as pipeline:
            for name in names:
                pipeline.set(name, "holder", ex=ttl_s)
            pipeline.execute()

        def renew() -> None:
            while True:
                time.sleep(ttl_s / 3)
                with self._client.pipeline(transaction=False) as pipeline:
                    for name in names:
                        pipeline.expire(name, ttl_s)
                    pipeline.execute()

        threading.Thread(target=renew, daemon=True).start()

    def close(self) -> None:
        """Disconnect."""
        self._client.close()


class _PostgresqlLocker:
    def __init__(self, connection: Any, name: str) -> None:
        self._connection, self._key = connection, (zlib.crc32(name.encode()),)

    def acquire(self) -> None:
        self._connection.execute("SELECT pg_advisory_lock(%s)", self._key, prepare=True)

    def release(self) -> None:
        self._connection.execute("SELECT pg_advisory_unlock(%s)", self._key, prepare=True)


class Postgresql:
    """Advisory locks of one PostgreSQL server. They are in its memory only, and each worker needs a connection."""

    def __init__(self, endpoints: list[str]) -> None:
        """Start without a connection."""
        import psycopg

        self.errors = (psycopg.Error,)
        self._connect = partial(psycopg.connect, f"postgresql://bench@{endpoints[0]}/postgres", autocommit=True)
        self._connections: list[Any] = []

    def locker(self, name: str) -> Locker:
        """Return access to the lock of this name, over a connection of its own."""
        self._connections.append(self._connect())
        return _PostgresqlLocker(self._connections[-1], name)

    def keep(self, count: int, ttl_s: int) -> None:
        """Take locks, which need no renewal."""
        self._connections.append(self._connect())
        self._connections[-1].execute("SELECT pg_advisory_lock(key) FROM generate_series(1, %s) AS key", (count,))

    def close(self) -> None:
        """Disconnect."""
        for connection in self._connections:
            connection.close()


WITHOUT_WAITING = "lessor, release(wait=False)"

SERVICES: dict[str, Callable[[list[str]], Service]] = {
    "lessor": Lessor,
    WITHOUT_WAITING: LessorWithoutWaiting,
    "etcd": Etcd,
    "Redis": Redis,
    "PostgreSQL": Postgresql,
}
