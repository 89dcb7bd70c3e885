"""A common interface to the compared services: acquire a lock, release it, and keep many leases alive."""

import queue
import threading
import time
import zlib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from itertools import count
from typing import Any, Protocol

import lessor

TTL_S = 30
RENEWAL_PERIOD_S = TTL_S / 3
TIMEOUT_S = 60.0
REDIS_POLL_INTERVAL_S = 0.01
"""How often a Redis client retries a held lock, since Redis has no wait queue."""

ACQUIRE_THREADS = 64
"""The number of threads that acquire the leases to keep alive."""

CONNECTIONS_MAX = 1_024
"""A Redis client needs one connection per worker."""


Locker = Callable[[str], None]
"""One worker's handle on the service. It waits until it holds the named lock, and then releases it."""


class Service(Protocol):
    """A client process's connection to a service."""

    @property
    def errors(self) -> tuple[type[Exception], ...]:
        """The exceptions that a request may raise."""

    def locker(self) -> Locker:
        """Return a handle for use by one worker."""

    def keep_alive(self, names: list[str]) -> None:
        """Acquire a lease for each name, and keep renewing them."""

    def close(self) -> None:
        """Disconnect."""


def _renew_in_background(renew: Callable[[], None]) -> None:
    """Call `renew` at once and then every `RENEWAL_PERIOD_S`, however long it takes."""

    def run() -> None:
        started = time.monotonic()
        for rounds in count(1):
            renew()
            time.sleep(max(0.0, started + rounds * RENEWAL_PERIOD_S - time.monotonic()))

    threading.Thread(target=run, daemon=True).start()


class Lessor:
    """lessor's own client."""

    errors = (lessor.LessorError,)

    def __init__(self, endpoints: list[str]) -> None:
        self._client = lessor.connect(endpoints, "bench")

    def locker(self) -> Locker:
        return lambda name: self._client.acquire(name, ttl=TTL_S, timeout=TIMEOUT_S).release()

    def keep_alive(self, names: list[str]) -> None:
        """Acquire leases, which the client renews automatically."""
        with ThreadPoolExecutor(ACQUIRE_THREADS) as pool:
            self._leases = list(pool.map(lambda name: self._client.acquire(name, ttl=TTL_S), names))

    def close(self) -> None:
        self._client.close()


class LessorWithoutWaiting(Lessor):
    """Releases without waiting for the response, unlike all the other clients."""

    def locker(self) -> Locker:
        return lambda name: self._client.acquire(name, ttl=TTL_S, timeout=TIMEOUT_S).release(wait=False)


class LessorCached(Lessor):
    """Keeps one lease across many pairs."""

    def locker(self) -> Locker:
        locks = cache(partial(self._client.cached_lock, ttl=TTL_S, timeout=TIMEOUT_S))

        def run_pair(name: str) -> None:
            with locks(name):
                pass

        return run_pair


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

    def locker(self) -> Locker:
        """Return a handle with its own lease."""
        lease = self.member.grant(TTL_S * 10)

        def run_pair(name: str) -> None:
            key = self.call(lambda member: member.lock(name, lease))
            self.call(lambda member: member.unlock(key))

        return run_pair

    def keep_alive(self, names: list[str]) -> None:
        """Grant leases and renew each three times per ttl, as etcd's own clients do."""
        from .etcd_client import encode_message

        with ThreadPoolExecutor(ACQUIRE_THREADS) as pool:
            leases = list(pool.map(lambda _: self.member.grant(TTL_S), names))
        requests: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        responses = self.member.keep_alive(requests)
        threading.Thread(target=lambda: [None for _ in responses], daemon=True).start()

        def renew() -> None:
            for lease in leases:
                requests.put(encode_message((1, lease)))

        _renew_in_background(renew)

    def close(self) -> None:
        for member in self._members:
            member.close()


class Redis:
    """redis-py's lock on a single server, with no quorum and no fencing token."""

    def __init__(self, endpoints: list[str]) -> None:
        import redis

        self.errors = (redis.RedisError,)
        host, port = endpoints[0].split(":")
        self._client = redis.Redis(host, int(port), max_connections=CONNECTIONS_MAX)

    def locker(self) -> Locker:
        def run_pair(name: str) -> None:
            with self._client.lock(name, TTL_S, REDIS_POLL_INTERVAL_S, blocking_timeout=TIMEOUT_S):
                pass

        return run_pair

    def keep_alive(self, names: list[str]) -> None:
        """Set keys that expire, and extend them three times per ttl."""
        with self._client.pipeline(transaction=False) as pipeline:
            for name in names:
                pipeline.set(name, "holder", ex=TTL_S)
            pipeline.execute()

        def renew() -> None:
            with self._client.pipeline(transaction=False) as pipeline:
                for name in names:
                    pipeline.expire(name, TTL_S)
                pipeline.execute()

        _renew_in_background(renew)

    def close(self) -> None:
        self._client.close()


class Postgresql:
    """Advisory locks of one PostgreSQL server. They live only in memory, and each worker needs a connection."""

    def __init__(self, endpoints: list[str]) -> None:
        import psycopg

        self.errors = (psycopg.Error,)
        self._connect = partial(psycopg.connect, f"postgresql://bench@{endpoints[0]}/postgres", autocommit=True)
        self._connections: list[Any] = []

    def locker(self) -> Locker:
        """Return a handle with its own connection."""
        self._connections.append(connection := self._connect())

        def run_pair(name: str) -> None:
            key = (zlib.crc32(name.encode()),)
            connection.execute("SELECT pg_advisory_lock(%s)", key, prepare=True)
            connection.execute("SELECT pg_advisory_unlock(%s)", key, prepare=True)

        return run_pair

    def keep_alive(self, names: list[str]) -> None:
        """Acquire locks, which need no renewal."""
        self._connections.append(self._connect())
        self._connections[-1].execute("SELECT pg_advisory_lock(key) FROM generate_series(1, %s) AS key", (len(names),))

    def close(self) -> None:
        for connection in self._connections:
            connection.close()


WITHOUT_WAITING, CACHED = "lessor, release(wait=False)", "lessor, cached lock"

SERVICES: dict[str, Callable[[list[str]], Service]] = {
    "lessor": Lessor,
    WITHOUT_WAITING: LessorWithoutWaiting,
    CACHED: LessorCached,
    "etcd": Etcd,
    "Redis": Redis,
    "PostgreSQL": Postgresql,
}
