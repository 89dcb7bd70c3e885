"""Resolves the endpoints, namespace and key of every client, from its arguments, `configure` and the environment."""

import logging
import os
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import field, replace
from functools import lru_cache
from typing import Any, Final, Protocol

from ...core.endpoints import split_url
from ...core.errors import BadRequest
from ...core.value import frozen
from ...core.variables import describe_unknown, find_unknown
from ...core.wire.commands import DEFAULT_NAMESPACE
from ...transport.local.endpoint import PREFIX, find_directory, pin_directory
from ...transport.security.keys import is_key_text
from ..warnings import is_first_warning

ENDPOINTS_VARIABLE: Final = "LESSOR_ENDPOINTS"
"""The environment variable that names the nodes and, in a URL, the namespace."""

ENDPOINTS_HINT: Final = (
    "for example to local:~/locks for a directory on this host (which needs the server extra), or to "
    "lessor://HOST:7411/shop for a server"
)

NAMESPACE_VARIABLE: Final = "LESSOR_NAMESPACE"
"""The environment variable that selects the namespace of the CLI and of the default client, unless a URL does."""

KEY_VARIABLE: Final = "LESSOR_KEY"
"""The environment variable that holds the client's private key, or the path of its file."""

WITHHELD_KEY: Final = "lessor-key:withheld"
"""Stands for a key that was not sent. The receiver needs one of its own, since the secret would give it more rights."""

log = logging.getLogger("lessor.client.shared.client")


@frozen
class Settings:
    """The arguments of `connect`. The endpoints, namespace and key are None if they come from the environment."""

    endpoints: str | None = None
    namespace: str | None = None
    key: str | None = field(default=None, repr=False)
    options: tuple[tuple[str, Any], ...] = ()
    sender_namespace: str | None = None
    """In settings from another process, the namespace that its environment selected."""

    def __reduce__(self) -> tuple[type["Settings"], tuple[object, ...]]:
        return Settings, (self.endpoints, self.namespace, keep_only_path(self.key), self.options, self.sender_namespace)

    def to_arguments(self) -> dict[str, Any]:
        """Return the keyword arguments for `Client`."""
        namespace = {} if self.namespace is None else {"namespace": self.namespace}
        return {"endpoints": self.endpoints, "key": self.key, **namespace, **dict(self.options)}


def keep_only_path(key: str | None) -> str | None:
    """Return a key setting for another process. Pickles end up in queues and logs, so they never hold a key itself."""
    is_path = not key or (not is_key_text(key) and os.path.isabs(key))  # noqa: PTH117 - `find_key` made paths absolute
    return key if is_path else WITHHELD_KEY


class _Closable(Protocol):
    @property
    def is_closed(self) -> bool: ...


_NO_SETTINGS: Final = Settings()
_CONFIGURED: Final = "lessor.configure() or Django's LESSOR setting"

_configured: Settings | None = None
_test_clusters: list[tuple[str, str]] = []
_implicit_clients: "weakref.WeakKeyDictionary[_Closable, str]" = weakref.WeakKeyDictionary()
"""The connections of clients that were given no namespace, and the one that each got."""


def warn_about_url(problem: str) -> None:
    if is_first_warning("url", problem):
        log.warning("%s", problem)


def take_variable_warnings(*, only_misspelled: bool = True) -> list[str]:
    """Return a warning for each unknown environment variable that this process has yet to report."""
    return [
        describe_unknown(name, nearest)
        for name, nearest in find_unknown(os.environ).items()
        if (nearest or not only_misspelled) and is_first_warning("unknown_variable", name)
    ]


def warn_about_variables() -> None:
    for warning in take_variable_warnings():
        log.warning("%s", warning)


@lru_cache(16)  # changing the working directory must not move the locks
def _split_variable(text: str) -> tuple[str, str | None]:
    return split_url(pin_directory(text.strip()), warn_about_url)


def find_endpoints(given: str | None, default: str = "") -> tuple[str | None, str | None]:
    """Return the endpoints that were given or else are in the environment, and the namespace in their URL."""
    if given is not None:
        return split_url(given, warn_about_url)
    endpoints, namespace = _split_variable(os.environ.get(ENDPOINTS_VARIABLE, default))
    return endpoints or None, namespace


def warn_if_directory_overrides_variable(endpoints: str) -> None:
    """Warn if the default client uses a configured directory, although the variable names other endpoints.

    That is typically a line from development which has reached production, where each host then has its own locks.
    """
    variable = os.environ.get(ENDPOINTS_VARIABLE, "").strip()
    if not variable or not find_directory([endpoints]):
        return
    with suppress(BadRequest):
        if variable.startswith(PREFIX) and _split_variable(os.environ[ENDPOINTS_VARIABLE])[0] == endpoints:
            return
    if is_first_warning("overridden_endpoints", endpoints):
        log.warning(  # without the variable's value, into which a secret may have been pasted
            "%s selects %s, so %s is ignored, and these locks do not exclude those of processes that follow it; "
            "remove the directory from the program, and set it in that variable where it is needed",
            *(_CONFIGURED, endpoints, ENDPOINTS_VARIABLE),
        )


def find_url_namespace(endpoints: str | None) -> str | None:
    """Return the namespace in these endpoints' URL or, failing that, in the variable's.

    Otherwise a leftover list of nodes would move one process to another namespace. A local directory never inherits it.
    """
    in_url = None if endpoints is None else split_url(endpoints, warn_about_url)[1]
    if in_url or (endpoints and find_directory([endpoints])):
        return in_url
    return split_url(os.environ.get(ENDPOINTS_VARIABLE, ""), warn_about_url)[1]


def check_agreement(in_url: str | None, source: str = NAMESPACE_VARIABLE, selected: str | None = None) -> None:
    """Raise `BadRequest` if a setting, by default the variable, selects another namespace than a URL does."""
    selected = selected or os.environ.get(NAMESPACE_VARIABLE)
    if in_url and selected and selected != in_url:
        raise BadRequest(
            f"the endpoints' URL names the namespace {in_url!r}, but {source} selects {selected!r}; remove one of them"
        )


def store_settings(settings: Settings | None) -> None:
    """Replace the settings that were made in code. Without endpoints, they keep saying where the locks are."""
    global _configured  # noqa: PLW0603 - per-process state
    previous = _configured
    if previous is not None and settings is not None and settings.endpoints is None:
        namespace, key = settings.namespace or previous.namespace, settings.key
        settings = Settings(previous.endpoints, namespace, previous.key if key is None else key, settings.options)
    _configured = settings
    if settings is None:
        return
    if previous and not settings.namespace and previous.namespace not in (None, _find_default_namespace()[1]):
        log.warning(
            "configuring lessor again has dropped the namespace %r, so new locks do not exclude those that use it; "
            "put it in the URL, as in lessor://HOST:PORT/NAMESPACE",
            previous.namespace,
        )
    for reference in _implicit_clients.keyrefs():  # a copy, since other threads may be adding some
        if (connection := reference()) is not None and not connection.is_closed:
            _warn_if_ignored(_implicit_clients[connection])


def track_implicit_client(connection: _Closable, namespace: str) -> None:
    """Warn if a later `configure` selects another namespace than this client has found."""
    _implicit_clients[connection] = namespace


def resolve(given: Settings, *, inherit_namespace: bool = True, default_endpoints: str = "") -> Settings:
    """Fill in the endpoints, namespace and key that were not given. The endpoints stay None if there are none.

    Entry points that predate the namespace setting pass `inherit_namespace=False`, since following it would move the
    locks of existing programs. Without a URL they get "default", and a warning if the default client does not.
    """
    endpoints, in_url = find_endpoints(given.endpoints, default_endpoints)
    namespace = given.namespace
    if namespace is None:
        source, namespace = _choose_namespace(given, in_url)
        if not inherit_namespace and in_url is None:
            if namespace != DEFAULT_NAMESPACE:
                _warn_ignored(source, namespace, DEFAULT_NAMESPACE)
            namespace = DEFAULT_NAMESPACE
        if not inherit_namespace and not (in_url and given.endpoints):  # a URL in the call is a deliberate choice
            _warn_if_ignored(namespace)
    key = os.environ.get(KEY_VARIABLE) or None if given.key is None else given.key  # None leaves it to the secret
    return Settings(endpoints, namespace, key, given.options)


def _choose_namespace(given: Settings, in_url: str | None) -> tuple[str, str]:
    """Return what selects the namespace for settings that have none, and that namespace."""
    sender = "the process that sent this function"
    if in_url is not None:
        check_agreement(in_url)
        if given.sender_namespace not in (None, DEFAULT_NAMESPACE):  # "default" may only mean that it had no settings
            check_agreement(in_url, sender, given.sender_namespace)
        return ENDPOINTS_VARIABLE, in_url
    if namespace := current_settings().namespace:
        return _CONFIGURED, namespace
    if given.sender_namespace:
        return sender, given.sender_namespace
    return NAMESPACE_VARIABLE, os.environ.get(NAMESPACE_VARIABLE) or DEFAULT_NAMESPACE


def _find_default_namespace() -> tuple[str, str]:
    """Return what selects the default client's namespace, and that namespace."""
    with suppress(BadRequest):  # the default client reports that when it is used
        settings = current_settings()
        if settings.namespace:
            return _CONFIGURED, settings.namespace
        return _choose_namespace(settings, find_endpoints(settings.endpoints)[1])
    return "", DEFAULT_NAMESPACE


def _warn_if_ignored(used: str) -> None:
    source, namespace = _find_default_namespace()
    if namespace != used and (namespace != DEFAULT_NAMESPACE or source == _CONFIGURED):
        _warn_ignored(source, namespace, used)


def _warn_ignored(source: str, namespace: str, used: str) -> None:
    if not is_first_warning("ignored_namespace", source, namespace, used):
        return
    log.warning(
        "%s selects the namespace %r, but this client uses %r, so its locks do not exclude those of lessor.lock(). "
        "To keep them there, pass that namespace, as in connect(namespace=%r). To move them, stop the program on all "
        "hosts at once, since old and new processes do not exclude each other, and set only %s=lessor://HOST:PORT/%s",
        *(source, namespace, used, used, ENDPOINTS_VARIABLE, namespace),
    )


def current_settings(fallback: Settings | None = None) -> Settings:
    """Return the settings that were made in code. `fallback` applies unless they say where the locks are."""
    settings = _configured or fallback or _NO_SETTINGS
    if fallback is not None and settings.endpoints is settings.namespace is None and settings is not fallback:
        settings = replace(
            fallback, key=fallback.key if settings.key is None else settings.key, options=settings.options
        )
    if _test_clusters:
        endpoints, key = _test_clusters[-1]
        namespace = settings.namespace or find_endpoints(settings.endpoints)[1]
        return replace(settings, endpoints=endpoints, namespace=namespace, key=key)
    return settings


@contextmanager
def use_test_cluster(endpoints: str, key: str) -> Iterator[None]:
    """Point the default client at a test cluster, whatever the program or the environment has configured."""
    _test_clusters.append((endpoints, key))
    try:
        yield
    finally:
        _test_clusters.remove((endpoints, key))
