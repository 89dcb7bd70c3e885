"""`lessor.configure`, which validates and stores the settings of the default client."""

from collections.abc import Sequence
from os import PathLike

from ....core import limits
from ....core.endpoints import DEFAULT_ENDPOINTS, split_url
from ....core.wire.commands import DEFAULT_NAMESPACE
from ....core.wire.validation import check_flag
from ...durations import Duration
from ...normalization import normalize
from ..telemetry import set_enabled
from .client_config import ClientConfig, SessionOptions, join_endpoints
from .credentials import KeyFile, find_key
from .location import Settings, find_namespace_for, keep_parents_place, refuse_moving_clients, store_settings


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
    """Say where the locks are, and set the options of the default client, which calls such as `lessor.lock` use.

    Call this once, when the program starts. It does not connect. See `Client` for the arguments; `endpoints`,
    `namespace` and `key` default to LESSOR_ENDPOINTS, its URL or LESSOR_NAMESPACE, and LESSOR_KEY.

    `connect` also uses these endpoints and this namespace. It takes the key only along with the endpoints.

    A worker that `multiprocessing` starts later inherits all three. A call in the worker changes them, unless it runs
    only because the worker is importing a module.

    These arguments win over the environment. If `endpoints` is a `local:` directory while LESSOR_ENDPOINTS names
    something else, calls that use the default client raise BadRequest, because each host would have its own locks.

    A later call applies to the locks that are acquired after it. It keeps the earlier endpoints and namespace unless it
    names its own. Without `endpoints` or `key`, it also keeps the key. It replaces everything else.

    With `telemetry=True`, every client in this process reports its waits, holds and losses to OpenTelemetry.

    A detached lease without automatic renewal has no hold span until its ticket is resumed.

    In a URL, a port defaults to 7411, and an IPv6 address needs brackets.

    If you pickle a decorated function, an explicit `session_dir` travels with it, but LESSOR_SESSION_DIR does not.

    Raises:
        BadRequest: an argument is invalid, or `telemetry` is set without the `lessor[opentelemetry]` extra. Or an open
            client from `connect` took its endpoints or its namespace from the settings, and this call changes them.
    """
    options = SessionOptions.pick(locals())
    check_flag("telemetry", telemetry)
    if endpoints is not None:
        endpoints = join_endpoints(endpoints)
        if namespace is None:
            namespace = find_namespace_for(endpoints)
        endpoints = split_url(endpoints)[0]
    # The key is not read yet, because build steps import the program too, on machines that do not have it.
    ClientConfig(
        DEFAULT_ENDPOINTS if endpoints is None else endpoints,
        DEFAULT_NAMESPACE if namespace is None else namespace,
        options,
        key="",
    )
    key = None if key is None else find_key(key)
    settings = keep_parents_place(Settings(endpoints, normalize(namespace), key, options.to_pairs()))
    refuse_moving_clients(settings)
    set_enabled(enabled=telemetry)
    store_settings(settings)
