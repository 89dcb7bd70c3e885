"""`lessor.configure`, which validates and stores the settings of the default client."""

from __future__ import annotations

from collections.abc import Sequence
from os import PathLike

from ...core import limits
from ...core.endpoints import DEFAULT_ENDPOINTS, split_url
from ...core.wire.commands import DEFAULT_NAMESPACE
from ...core.wire.validation import check_flag
from ..durations import Duration
from ..normalization import normalize
from .client import ClientConfig, SessionOptions, join_endpoints
from .credentials import KeyFile, find_key
from .settings import Settings, check_agreement, find_url_namespace, store_settings, warn_about_url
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
    session_dir: str | PathLike[str] | None = None,
) -> None:
    """Configure the default client, which `lessor.lock`, `lessor.aio.lock` and locked transactions use.

    Call this once, when the program starts. It does not connect. See `Client` for the arguments; `endpoints`,
    `namespace` and `key` default to LESSOR_ENDPOINTS, its URL or LESSOR_NAMESPACE, and LESSOR_KEY. A `singleton`
    without a client also uses these settings, but not LESSOR_NAMESPACE.

    These arguments win over the environment. If `endpoints` is a `local:` directory while LESSOR_ENDPOINTS names
    something else, the default client logs a warning, because each host would have its own locks.

    A later call applies to the locks that are acquired after it. Without `endpoints`, it keeps the earlier endpoints,
    and the namespace and key unless it has its own. It replaces everything else.

    With `telemetry=True`, every client in this process reports its waits, holds and losses to OpenTelemetry.

    A detached lease without automatic renewal has no hold span until its ticket is resumed.

    For which setting wins in each kind of client, see docs/reference/environment.md#which-setting-wins.

    In a URL, a port defaults to 7411, and an IPv6 address needs brackets. A URL that ends in a comma or a bare slash
    was probably cut short, and gets a warning.

    If you pickle a decorated function, an explicit `session_dir` travels with it, but LESSOR_SESSION_DIR does not.

    Raises:
        BadRequest: an argument is invalid, or `telemetry` is set without the `lessor[opentelemetry]` extra.
    """
    options = SessionOptions.pick(locals())
    check_flag("telemetry", telemetry)
    if endpoints is not None:
        endpoints = join_endpoints(endpoints)
        if namespace is None:
            check_agreement(namespace := find_url_namespace(endpoints))
        endpoints = split_url(endpoints, warn_about_url)[0]
    # The key is not read yet, because build steps import the program too, on machines that do not have it.
    ClientConfig(
        DEFAULT_ENDPOINTS if endpoints is None else endpoints,
        DEFAULT_NAMESPACE if namespace is None else namespace,
        options,
        key="",
    )
    key = None if key is None else find_key(key)
    set_enabled(enabled=telemetry)
    store_settings(Settings(endpoints, normalize(namespace), key, options.to_pairs()))
