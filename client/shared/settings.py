"""Resolves the endpoints, namespace and key of every client, from its arguments, `configure` and the environment."""

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import lru_cache
from typing import Any, Final

from ...core.value import frozen
from ...core.wire.commands import DEFAULT_NAMESPACE
from ...transport.local.endpoint import pin_directory

ENDPOINTS_VARIABLE: Final = "LESSOR_ENDPOINTS"
"""The environment variable that lists the nodes' endpoints."""

NAMESPACE_VARIABLE: Final = "LESSOR_NAMESPACE"
"""The environment variable that selects the namespace of the CLI and of the default client."""

KEY_VARIABLE: Final = "LESSOR_KEY"
"""The environment variable that holds the path of the client's private key file."""

log = logging.getLogger("lessor.client.shared.client")


@frozen
class Settings:
    """The arguments of `connect`. The endpoints, namespace and key are None if they come from the environment."""

    endpoints: str | None = None
    namespace: str | None = None
    key: str | None = None
    options: tuple[tuple[str, Any], ...] = ()
    sender_namespace: str | None = None
    """In settings from another process, the namespace that its environment selected."""

    def to_arguments(self) -> dict[str, Any]:
        """Return the keyword arguments for `Client`."""
        namespace = {} if self.namespace is None else {"namespace": self.namespace}
        return {"endpoints": self.endpoints, "key": self.key, **namespace, **dict(self.options)}


_configured: Settings | None = None
_test_clusters: list[tuple[str, str]] = []
_pin_once = lru_cache(16)(pin_directory)  # changing the working directory must not move the locks


def store_settings(settings: Settings | None) -> None:
    """Replace the settings that were made in code. Warn if that moves the locks only because a setting is omitted."""
    global _configured
    previous, _configured = _configured, settings
    if previous is None or settings is None:
        return
    resolved = resolve(settings)
    for name in ("endpoints", "namespace"):
        dropped = getattr(previous, name)
        if getattr(settings, name) is None and dropped not in (None, getattr(resolved, name)):
            log.warning(
                "configuring lessor again has dropped the %s %r, so new locks do not exclude those that use it; pass "
                "all settings in one call to lessor.configure() or, in Django, put them all in the LESSOR setting",
                name,
                dropped,
            )


def resolve(given: Settings, *, inherit_namespace: bool = True, default_endpoints: str = "") -> Settings:
    """Fill in the endpoints, namespace and key that were not given. The endpoints stay None if there are none.

    Entry points that predate the namespace setting pass `inherit_namespace=False`, since following it would move the
    locks of existing programs. They get "default", and a warning if the default client uses another namespace.
    """
    namespace = given.namespace
    if namespace is None:
        sources = {
            "lessor.configure() or Django's LESSOR setting": current_settings().namespace,
            "the process that sent this function": given.sender_namespace,
            NAMESPACE_VARIABLE: os.environ.get(NAMESPACE_VARIABLE),
        }
        source, namespace = next(((each, value) for each, value in sources.items() if value), ("", DEFAULT_NAMESPACE))
        if not inherit_namespace and namespace != DEFAULT_NAMESPACE:
            _warn_ignored(source, namespace)
            namespace = DEFAULT_NAMESPACE
    return Settings(
        (_pin_once(os.environ.get(ENDPOINTS_VARIABLE, default_endpoints).strip()) or None)
        if given.endpoints is None
        else given.endpoints,
        namespace,
        os.environ.get(KEY_VARIABLE, "") if given.key is None else given.key,
        given.options,
    )


@lru_cache(16)  # warn once, not for every client
def _warn_ignored(source: str, namespace: str) -> None:
    log.warning(
        "%s selects the namespace %r, but this client uses 'default', so its locks do not exclude those of "
        "lessor.lock(); give the client a namespace, as in connect(namespace=...), or pass one to lessor.configure() "
        "for a singleton without a client",
        source,
        namespace,
    )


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
