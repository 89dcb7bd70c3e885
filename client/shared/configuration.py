"""`lessor.configure`, which validates and stores the settings of the default client."""

from collections.abc import Sequence
from typing import Any

from ...core import limits
from ...core.endpoints import DEFAULT_ENDPOINTS
from ...core.wire.commands import DEFAULT_NAMESPACE
from ...core.wire.validation import check_flag
from ..durations import Duration
from ..normalization import normalize
from .client import ClientConfig, join_endpoints
from .credentials import KeyFile, find_key_file
from .settings import Settings, store_settings
from .telemetry import set_enabled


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
    telemetry: bool = False,
) -> None:
    """Configure the default client, which `lessor.lock`, `lessor.aio.lock` and locked transactions use.

    Call this once, when the program starts. It does not connect. A later call replaces all settings for the locks that
    are acquired after it, and logs a warning if it omits the endpoints or namespace of an earlier one. See `Client` for
    the arguments; `endpoints`, `namespace` and `key` default to LESSOR_ENDPOINTS, LESSOR_NAMESPACE and LESSOR_KEY. A
    `singleton` without a client also uses these settings, but not LESSOR_NAMESPACE.

    With `telemetry=True`, every client in this process reports its waits, holds and losses to OpenTelemetry.

    Raises:
        BadRequest: an argument is invalid, or `telemetry` is set without the `lessor[opentelemetry]` extra.
    """
    check_flag("telemetry", telemetry)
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
    set_enabled(enabled=telemetry)
    store_settings(Settings(endpoints, normalize(namespace), path, tuple(options.items())))
