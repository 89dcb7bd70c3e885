"""A common interface to the compared services: acquire a lock, release it, and keep many leases alive."""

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
TIMEOUT_S = 60.0
REDIS_POLL_INTERVAL_S = 0.01
"""How often a Redis client retries a held lock, since Redis has no wait queue."""

ACQUIRE_THREADS = 64
"""The number of threads that acquire the leases to keep alive."""

CONNECTIONS_MAX = 1_024
"""A Redis client needs one connection per worker."""


class Locker(Protocol):
    """One worker's handle on a lock."""

    def acquire(self) -> None:
        """Wait until the lock is held."""

    def release(self) -> None:
        """Release the lock."""


class Service(Protocol):
    """A client process's connection to a service."""

    @property
    def errors(self) -> tuple[type[Exception], ...]:
        """The exceptions that a request may raise."""

    def locker(self, name: str) -> Locker:
        """Return a handle on the named lock, for use by one worker."""

    def keep_alive(self, count: int, ttl_s: int) -> None:
        """Acquire `count` leases and keep renewing them."""

    def close(self) -> None:
        """Disconnect."""


class _LessorLocker:
    def __init__(self, client: lessor.Client, name: str, *, wait: bool = True) -> None:
        self._client, self._name, self._wait = client, name, wait
        self._lease: Any = None

    def acquire(self) -> None:
        self._lease = self._client.acquire(self._name, TTL_S, timeout=TIMEOUT_S)

    def release(self) -> None:
        self._lease.release(wait=self._wait)


class Lessor:
    """lessor's own client."""

    errors = (lessor.LessorError,)

    def __init__(self, endpoints: list[str]) -> None:
        self._client = lessor.connect(endpoints, "bench")

    def locker(self, name: str) -> Locker:
        return _LessorLocker(self._client, name)

    def keep_alive(self, count: int, ttl_s: int) -> None:
        """Acquire leases, which the client renews automatically."""
        with ThreadPoolExecutor(ACQUIRE_THREADS) as pool:
            self._leases = list(pool.map(lambda number: self._client.acquire(f"kept-{number}", ttl_s), range(count)))

    def close(self) -> None:
        self._client.close()


class LessorWithoutWaiting(Lessor):
    """Releases without waiting for the response, unlike all the other clients."""

    def locker(self, name: str) -> Locker:
        return _LessorLocker(self._client, name, wait=False)


class _EtcdLocker:
    def __init__(self, service: "Etcd", name: str) -> None:
        self._service, self._name = service, name
        self._lease = service.member.grant(TTL_S * 10)
        self._key = b""

    def acquire(self) -> None:
        self._key = self._service.call(lambda member: member.lock(self._name, self._lease))

    def release(self) -> None:
        self._service.call(lambda member: member.unlock(self._key))


class Etcd:
    """etcd's lock service. Requests go to the leader, which responds fastest."""

    def __init__(self, endpoints: list[str]) -> None:
        import grpc

        from .etcd_client import EtcdMember

        self.errors = (grpc.RpcError,)
        self._members = [EtcdMember(endpoint) for endpoint in endpoints]
        self.member = self._find_leader()

    def _find_leader(self) -> Any:
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            for member in self._members:
                try:
                    if member.is_leader():
                        return member
                except self.errors:
                    continue
        raise TimeoutError(f"etcd has no leader after {TIMEOUT_S:g} s")

    def call(self, request: Callable[[Any], Any]) -> Any:
        """Send a request to the leader. On failure, find the new leader and re-raise."""
        try:
            return request(self.member)
        except self.errors:
            self.member = self._find_leader()
            raise

    def locker(self, name: str) -> Locker:
        """Return a handle with its own lease."""
        return _EtcdLocker(self, name)

    def keep_alive(self, count: int, ttl_s: int) -> None:
        """Grant leases and renew each three times per ttl, as etcd's own clients do."""
        from .etcd_client import encode_message

        with ThreadPoolExecutor(ACQUIRE_THREADS) as pool:
            leases = list(pool.map(lambda _: self.member.grant(ttl_s), range(count)))
        requests: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        responses = self.member.keep_alive(requests)
        threading.Thread(target=lambda: [None for _ in responses], daemon=True).start()

        def renew() -> None:
            while True:
                for lease in leases:
                    requests.put(encode_message((1, lease)))
                time.sleep(ttl_s / 3)

        threading.Thread(target=renew, daemon=True).start()

    def close(self) -> None:
        for member in self._members:
            member.close()


class _RedisLocker:
    def __init__(self, lock: Any) -> None:
        self._lock = lock

    def acquire(self) -> None:
        if not self._lock.acquire(blocking_timeout=TIMEOUT_S):
            raise TimeoutError(f"not acquired within {TIMEOUT_S:g} s")

    def release(self) -> None:
        self._lock.release()


class Redis:
    """redis-py's lock on a single server, with no quorum and no fencing token."""

    def __init__(self, endpoints: list[str]) -> None:
        import redis

        self.errors = (redis.RedisError, TimeoutError)
        host, port = endpoints[0].split(":")
        self._client = redis.Redis(host, int(port), max_connections=CONNECTIONS_MAX)

    def locker(self, name: str) -> Locker:
        return _RedisLocker(self._client.lock(name, timeout=TTL_S, sleep=REDIS_POLL_INTERVAL_S, thread_local=False))

    def keep_alive(self, count: int, ttl_s: int) -> None:
        """Set keys that expire, and extend them three times per ttl."""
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
        self._client.close()


class _PostgresqlLocker:
    def __init__(self, connection: Any, name: str) -> None:
        self._connection, self._key = connection, (zlib.crc32(name.encode()),)

    def acquire(self) -> None:
        self._connection.execute("SELECT pg_advisory_lock(%s)", self._key, prepare=True)

    def release(self) -> None:
        self._connection.execute("SELECT pg_advisory_unlock(%s)", self._key, prepare=True)


class Postgresql:
    """Advisory locks of one PostgreSQL server. They live only in memory, and each worker needs a connection."""

    def __init__(self, endpoints: list[str]) -> None:
        import psycopg

        self.errors = (psycopg.Error,)
        self._connect = partial(psycopg.connect, f"postgresql://bench@{endpoints[0]}/postgres", autocommit=True)
        self._connections: list[Any] = []

    def locker(self, name: str) -> Locker:
        """Return a handle with its own connection."""
        self._connections.append(self._connect())
        return _PostgresqlLocker(self._connections[-1], name)

    def keep_alive(self, count: int, ttl_s: int) -> None:
        """Acquire locks, which need no renewal."""
        self._connections.append(self._connect())
        self._connections[-1].execute("SELECT pg_advisory_lock(key) FROM generate_series(1, %s) AS key", (count,))

    def close(self) -> None:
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
