# Generated from client/aio/default_client.py by tools/make_blocking.py: edit that file, then run `make format`.
"""The default client, which is created on first use."""

from collections.abc import Callable
from typing import Any, Final

from ...core.wire.resources import Resource
from ..durations import Duration
from ..shared import task_leases
from ..shared.acquire_options import AcquireOptions, parse_acquire_options
from ..shared.client_ref import ClientRef
from ..shared.waiting import Wait
from .client import Client
from .default_lock import lock, try_lock  # noqa: F401 - for pickles
from .lease import Lease
from .lease_client import LeaseClient
from .task_id import current_task_id

_OWN_ATTRIBUTES: Final = frozenset({*vars(Client), "lock", "read_lock", "write_lock", "lock_all", "close", "_ref"})
"""Whatever creates a lock or a recipe, so that these refer to the default client and not to one pooled client."""


class _DefaultClient(Client):
    """Forwards each call to the current pooled client, so that it never keeps settings that have been replaced."""

    def __init__(self) -> None:
        pass

    def __repr__(self) -> str:
        return "<the default Client>"

    def __reduce__(self) -> tuple[Callable[[], Client], tuple[()]]:  # type: ignore[override]
        return default_client, ()

    def __getattribute__(self, name: str) -> Any:
        if name.startswith("__") or name in _OWN_ATTRIBUTES or name in vars(self):
            return super().__getattribute__(name)
        return getattr(ClientRef(LeaseClient).get(), name)

    def close(self) -> None:
        """Do nothing, because closing would release the locks of the whole process."""

    def _ref(self) -> ClientRef[LeaseClient]:
        return ClientRef(LeaseClient)


def default_client() -> Client:
    """Return a client whose calls use the same settings and session as `lessor.lock`.

    It can be created at import time, since each call follows the settings at that moment, and raises BadRequest if they
    have no endpoints. The connection is shared, and `close` leaves it open.
    """
    return _DefaultClient()


def acquire(resources: list[Resource], ttl: Duration | None, wait: Duration | None) -> Lease:
    """Acquire a lease with the default client, on behalf of an adapter."""
    client = ClientRef(LeaseClient).get()
    options: AcquireOptions[Lease] = parse_acquire_options(resources, ttl, wait, allow_async=False)
    if enclosing := task_leases.find_enclosing(current_task_id(), client.namespace, options.wait_ms):
        enclosing.check(client._connection.protocol, resources)  # noqa: SLF001 - package-private
    return client._acquire(options, wait=Wait(enclosing=enclosing))  # noqa: SLF001 - package-private
