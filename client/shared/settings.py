"""The settings of the default client: what `configure` was given, with the environment supplying the rest."""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from ...core import limits
from ...core.endpoints import DEFAULT_ENDPOINTS
from ...core.value import frozen
from ...core.wire.commands import DEFAULT_NAMESPACE
from ..durations import Duration
from ..normalization import normalize
from .client import ENDPOINTS_VARIABLE, NAMESPACE_VARIABLE, ClientConfig, join_endpoints
from .credentials import KEY_VARIABLE, KeyFile, find_key_file


@frozen
class Settings:
    """The arguments of `connect`. The endpoints, namespace and key are None if they come from the environment."""

    endpoints: str | None = None
    namespace: str | None = None
    key: str | None = None
    options: tuple[tuple[str, Any], ...] = ()
    sender_namespace: str | None = None
    """In settings from another process, the namespace that its environment selected."""

    def with_environment(self) -> "Settings":
        """Fill in whatever was not set in code. The endpoints stay None if the environment has none either."""
        return Settings(
            self.endpoints or os.environ.get(ENDPOINTS_VARIABLE, "").strip() or None,
            self.namespace or self.sender_namespace or os.environ.get(NAMESPACE_VARIABLE) or DEFAULT_NAMESPACE,
            os.environ.get(KEY_VARIABLE, "") if self.key is None else self.key,
            self.options,
        )

    def to_arguments(self) -> dict[str, Any]:
        """Return the keyword arguments for `Client`."""
        namespace = {} if self.namespace is None else {"namespace": self.namespace}
        return {"endpoints": self.endpoints, "key": self.key, **namespace, **dict(self.options)}


_configured: Settings | None = None
_test_clusters: list[tuple[str, str]] = []


def configure(
    endpoints: str | Sequence[str] | None = None,
    namespace: str | None = None,
    *,
    key: KeyFile = None,
    holder: str | None = None,
    session_timeout: Duration = limits.SESSION_TIMEOUT_MS_DEFAULT / 1000,
    request_timeout: Duration = 10.0,
    description: str = "",
    detect_deadlocks: bool = False,
) -> None:
    """Configure the default client, which `lessor.lock`, `lessor.aio.lock` and locked transactions use.

    Call this once, when the program starts. It does not connect. A later call replaces all settings for the locks that
    are acquired after it. See `Client` for the arguments; `endpoints`, `namespace` and `key` default to
    LESSOR_ENDPOINTS, LESSOR_NAMESPACE and LESSOR_KEY. A `singleton` without a client also uses these settings, but
    not LESSOR_NAMESPACE.

    Raises:
        BadRequest: an argument is invalid.
    """
    global _configured  # noqa: PLW0603 - per-process state
    endpoints = None if endpoints is None else join_endpoints(endpoints)
    options: dict[str, Any] = {
        "holder": holder,
        "session_timeout": session_timeout,
        "request_timeout": request_timeout,
        "description": description,
        "detect_deadlocks": detect_deadlocks,
    }
    # The key is not read yet, because build steps import the program too, on machines that do not have it.
    ClientConfig(
        DEFAULT_ENDPOINTS if endpoints is None else endpoints,
        DEFAULT_NAMESPACE if namespace is None else namespace,
        key="",
        session=None,
        auto_ping=True,
        **options,
    )
    path = None if key is None else find_key_file(key)
    _configured = Settings(endpoints, normalize(namespace), path, tuple(options.items()))


def current_settings(fallback: Settings | None = None) -> Settings:
    """Return the settings that were made in code. `fallback` applies if `configure` has not been called."""
    settings = _configured or fallback or Settings()
    if _test_clusters:
        endpoints, key = _test_clusters[-1]
        return replace(settings, endpoints=endpoints, key=key)
    return settings


@contextmanager
def use_test_cluster(endpoints: str, key: str) -> Iterator[None]:
    """Point the default client at a test cluster, whatever the program or the environment has configured."""
    _test_clusters.append((endpoints, key))
    try:
        yield
    finally:
        _test_clusters.remove((endpoints, key))
