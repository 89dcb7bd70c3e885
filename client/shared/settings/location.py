"""Says where the locks are. One rule serves every client: its argument, then `configure`, then the environment."""

import gc
import os
import re
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import field, replace
from typing import Any, Final, Protocol

from ....core.endpoints import check_url_is_complete, split_url
from ....core.errors import BadRequest
from ....core.value import frozen
from ....core.variables import describe_unknown, find_unknown
from ....core.wire.commands import DEFAULT_NAMESPACE
from ....transport.local.endpoint import PREFIX, find_directory, parse_endpoints, pin_directory
from ....transport.security.keys import is_key_text
from ...logs import log
from ...warnings import is_first_warning
from .inheritance import VARIABLES, bequests, fixed_variables, is_repeating_parent

ENDPOINTS_VARIABLE: Final = "LESSOR_ENDPOINTS"
"""The environment variable that names the nodes and, in a URL, the namespace."""

ENDPOINTS_HINT: Final = (
    "for example to local:~/locks for a directory on this host (which needs the server extra), or to "
    "lessor://HOST:7411/shop for a server"
)

NAMESPACE_VARIABLE: Final = "LESSOR_NAMESPACE"
"""The environment variable that selects the namespace, unless an argument, `configure` or a URL does."""

KEY_VARIABLE: Final = "LESSOR_KEY"
"""The environment variable that holds the client's private key, or the path of its file."""

WITHHELD_KEY: Final = "lessor-key:withheld"
"""Stands for a key that was not sent. The receiver needs one of its own, since the secret would give it more rights."""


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


@frozen
class Location:
    """Where a client has its locks, and which parts of that it took from the settings."""

    endpoints: str | None
    namespace: str
    key: str | None = field(repr=False)
    """The key that `configure` was given for these endpoints."""
    took_endpoints: bool
    took_namespace: bool
    is_default: bool = False


class _Connection(Protocol):
    @property
    def is_closed(self) -> bool: ...

    def has_claims(self) -> bool: ...

    def begin_shutdown(self) -> None: ...


_NO_SETTINGS: Final = Settings()
_CONFIGURED: Final = "lessor.configure() or Django's LESSOR setting"

_ENV_FILE_RESIDUE: Final = re.compile(r"""\A[\s"'#]|[\s"']\Z|\s#""")
"""What a shell removes from a value, but some readers of env files keep."""

_configured: Settings | None = None
_inherited: Settings | None = None
"""In a `multiprocessing` worker, where its parent's `configure` put the locks."""

_parents_places: list[Location] = []
"""In such a worker, the places that its parent's clients took from the settings."""

_parents_refusal = ""
"""Why that parent would have refused a new client as it started the worker."""

_test_clusters: list[tuple[str, str]] = []
_inherited_test_clusters: list[tuple[str, str]] = []
_connected: weakref.WeakKeyDictionary[_Connection, Location] = weakref.WeakKeyDictionary()
"""The connections of the clients that took their endpoints or their namespace from the settings."""

_last_tracked: list[Location] = []

on_move: Final[list[Callable[[], None]]] = []
"""Called when a client takes another place, so that no idle default client can return to the previous one."""

_split_variables: dict[str, tuple[str, str | None]] = {}
"""What each value of LESSOR_ENDPOINTS meant when it was first read, because changing a link must not move the locks."""


# --- the environment -------------------------------------------------------------------------------------------------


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


def read_namespace_variable() -> str | None:
    """Return the namespace in the variable, if any. Raise `BadRequest` if a shell would have read another one."""
    namespace = os.environ.get(NAMESPACE_VARIABLE)
    if namespace and _ENV_FILE_RESIDUE.search(namespace):
        raise BadRequest(
            f"{NAMESPACE_VARIABLE} is {namespace!r:.80}, with quotes, outer spaces or a comment, as an env file can "
            "leave them; remove them, or if they are really part of the name, unset it, and pass the name as an "
            "argument"
        )
    return namespace or None


def _split_variable(text: str) -> tuple[str, str | None]:
    return _split_variables.get(text) or _split_variables.setdefault(text, split_url(pin_directory(text.strip())))


def _find_endpoints(given: str | None) -> tuple[str | None, str | None]:
    """Return the endpoints that were given or else are in the environment, and the namespace in their URL."""
    if given is not None:
        return split_url(given)
    endpoints, namespace = _split_variable(os.environ.get(ENDPOINTS_VARIABLE, ""))
    return endpoints or None, namespace


def refuse_directory_beside_variable(endpoints: str) -> None:
    """Raise `BadRequest` if the default client would use a configured directory, but the variable names another place.

    That is typically a line from development which has reached production, where each host would have its own locks.
    """
    variable = os.environ.get(ENDPOINTS_VARIABLE, "").strip()
    if not variable or not find_directory([endpoints]):
        return
    with suppress(BadRequest):
        if variable.startswith(PREFIX) and _split_variable(os.environ[ENDPOINTS_VARIABLE])[0] == endpoints:
            return
    raise BadRequest(  # without the variable's value, into which a secret may have been pasted
        f"{_CONFIGURED} selects {endpoints}, but {ENDPOINTS_VARIABLE} names something else, so these locks would not "
        "exclude those of processes that follow the variable; remove the directory from the program, or unset the "
        "variable for this process"
    )


def find_url_namespace(endpoints: str | None) -> str | None:
    """Return the namespace in these endpoints' URL or, failing that, in the variable's."""
    for url in _list_urls(endpoints):
        if namespace := split_url(url)[1]:
            return namespace
    return None


def _list_urls(endpoints: str | None) -> list[str]:
    """Return the texts that may name the namespace of these endpoints.

    Without the variable, a leftover list of nodes would move one process to another namespace. A local directory never
    takes the namespace of a server.
    """
    if endpoints and find_directory([endpoints]):
        return []
    return [endpoints or "", os.environ.get(ENDPOINTS_VARIABLE, "")]


def check_agreement(in_url: str | None, source: str = NAMESPACE_VARIABLE, selected: str | None = None) -> None:
    """Raise `BadRequest` if a setting, by default the variable, selects another namespace than a URL does."""
    if in_url and (selected := selected or read_namespace_variable()) and selected != in_url:
        raise BadRequest(
            f"the endpoints' URL names the namespace {in_url!r}, but {source} selects {selected!r}; remove one of them"
        )


# --- resolving -------------------------------------------------------------------------------------------------------


def current_settings(sent: Settings | None = None) -> Settings:
    """Return what code has chosen for the default client, which a test fixture redirects to its own nodes."""
    settings = _find_configured(sent)
    # A pool can outlive the test that started it, and what it is sent then names the node of the present test.
    if test_clusters := _test_clusters or (_inherited_test_clusters and _find_inherited_test_clusters(sent)):
        endpoints, key = test_clusters[-1]
        namespace = settings.namespace or (None if settings.endpoints else find_url_namespace(None))
        return replace(settings, endpoints=endpoints, namespace=namespace, key=key)
    return settings


def _find_inherited_test_clusters(sent: Settings | None) -> list[tuple[str, str]]:
    if sent is None or not sent.endpoints or sent.endpoints == _inherited_test_clusters[-1][0]:
        return _inherited_test_clusters
    return [(sent.endpoints, sent.key or "")]


def _find_configured(sent: Settings | None = None) -> Settings:
    """Return the settings of `configure`. Those that came with a pickle apply unless it said where the locks are."""
    settings = _configured or sent or _NO_SETTINGS
    if sent is not None and settings.endpoints is settings.namespace is None and settings is not sent:
        settings = replace(sent, key=sent.key if settings.key is None else settings.key, options=settings.options)
    return settings if _inherited is None else _update(_inherited, settings)


def resolve(given: Settings) -> Settings:
    """Fill in what the settings leave to the environment. The endpoints stay None if there are none."""
    endpoints, in_url = _find_endpoints(given.endpoints)
    namespace = _choose_namespace(given, in_url) if given.namespace is None else given.namespace
    key = os.environ.get(KEY_VARIABLE) or None if given.key is None else given.key  # None leaves it to the secret
    return Settings(endpoints, namespace, key, given.options)


def _choose_namespace(given: Settings, in_url: str | None) -> str:
    # From a sender, "default" may only mean that it had no settings.
    sent = None if given.sender_namespace == DEFAULT_NAMESPACE else given.sender_namespace
    if in_url is not None:
        check_agreement(in_url)
        if sent:
            check_agreement(in_url, "the process that sent this function", sent)
        return in_url
    namespace = sent or read_namespace_variable()
    if namespace is None and given.endpoints is None:
        check_url_is_complete(os.environ.get(ENDPOINTS_VARIABLE, ""))
    return given.sender_namespace or namespace or DEFAULT_NAMESPACE


def find_namespace_for(endpoints: str) -> str | None:
    """Return the namespace for a call that is passed only endpoints. None leaves it to LESSOR_NAMESPACE."""
    check_agreement(in_url := find_url_namespace(endpoints))
    if not split_url(endpoints)[1] and (configured := _find_configured().namespace):
        return configured
    if in_url is None and read_namespace_variable() is None:
        for url in _list_urls(endpoints):
            check_url_is_complete(url)
    return in_url


def locate(endpoints: str | None, namespace: str, *, has_namespace: bool) -> Location:
    """Complete the arguments of `connect`.

    A test fixture has no say, since such a client is how a test reaches a service that it shares with others.
    """
    if endpoints is not None:
        settings = Settings(endpoints, namespace if has_namespace else find_namespace_for(endpoints))
    else:
        settings = _find_configured()
        if has_namespace:
            settings = replace(settings, namespace=namespace)
        else:
            check_agreement(_find_endpoints(None)[1])
        if settings.endpoints and (variable := _find_endpoints(None)[0]) and _differ(settings.endpoints, variable):
            raise BadRequest(  # without the variable's value, into which a secret may have been pasted
                f"{_CONFIGURED} selects {settings.endpoints}, but {ENDPOINTS_VARIABLE} names other nodes; remove one "
                "of them, or pass connect() the endpoints that it should use"
            )
    resolved = resolve(settings)
    return Location(
        resolved.endpoints,
        namespace if has_namespace else resolved.namespace or DEFAULT_NAMESPACE,
        settings.key if settings.endpoints else None,  # other nodes must not get it
        took_endpoints=endpoints is None,
        took_namespace=not has_namespace and not (endpoints and split_url(endpoints)[1]),
    )


def _differ(endpoints: str, others: str) -> bool:
    """Return whether two lists may name different clusters. Those with a node in common cannot."""
    return endpoints != others and set(parse_endpoints(endpoints)).isdisjoint(parse_endpoints(others))


# --- changing the settings -------------------------------------------------------------------------------------------


def store_settings(settings: Settings | None) -> None:
    """Record a call of `configure`. A test passes None to start over, whatever its clients or its parent have used."""
    global _configured, _inherited  # noqa: PLW0603 - per-process state
    if settings is None:
        _inherited = None
        _connected.clear()
        _parents_places.clear()
    for connection, old in _list_tracked():
        if settings and old.is_default and _describe_move(old, settings):
            _connected.pop(connection, None)  # unlike a change of the environment, this call is meant to replace it
    _configured = settings and _update(_configured or _NO_SETTINGS, settings)


def _update(previous: Settings, settings: Settings) -> Settings:
    """Let later settings keep the endpoints and the namespace that they do not name. A key stays with its endpoints."""
    settings = replace(settings, namespace=settings.namespace or previous.namespace)
    if settings.endpoints is not None:
        return settings
    return replace(settings, endpoints=previous.endpoints, key=previous.key if settings.key is None else settings.key)


def track_client(connection: _Connection, location: Location) -> None:
    """Keep the settings from moving away from a new client. Raise `BadRequest` if they have left another behind."""
    if location.took_endpoints or location.took_namespace:
        if [location] != _last_tracked:  # a process can have thousands of clients
            if refusal := (_parents_places and _parents_refusal) or _find_second_place(location, "a new client"):
                raise BadRequest(refusal)
            for callback in on_move:
                callback()
        _connected[connection], _last_tracked[:] = location, [location]


def track_default_client(connection: _Connection, resolved: Settings) -> None:
    if not (_test_clusters or _inherited_test_clusters):
        track_client(connection, _to_default_location(resolved))


def _to_default_location(resolved: Settings) -> Location:
    namespace = resolved.namespace or DEFAULT_NAMESPACE
    return Location(resolved.endpoints, namespace, None, took_endpoints=True, took_namespace=True, is_default=True)


def _find_second_place(new: Location, user: str) -> str:
    def find_move(old: Location) -> str | None:
        if old.endpoints and new.endpoints and _differ(old.endpoints, new.endpoints):
            return _describe_move(old, Settings(new.endpoints), user) if new.took_endpoints else None
        return _describe_move(old, Settings(namespace=new.namespace), user) if new.took_namespace else None

    if (move := _find_among_open(find_move)) is None:
        return ""
    return (
        f"the environment has changed: an open client {move}, so their locks would not exclude each other; set the "
        "variables, or load the env file, before the first client is created, close that client first, or pass it a "
        "URL with its own namespace"
    )


def refuse_moving_clients(new: Settings) -> None:
    """Raise `BadRequest` if new settings would leave an open client from `connect` behind."""
    if move := _find_among_open(lambda old: None if old.is_default else _describe_move(old, new)):
        raise BadRequest(
            f"an open client from connect(), make_app() or tooz {move}, so their locks would not exclude each other; "
            "configure lessor before that client is created, close it first, or pass it a URL with its own namespace"
        )


def _find_among_open(find: Callable[[Location], str | None]) -> str | None:
    """Return the first result for an open client. An idle default client follows the settings, so it does not count."""

    def search() -> str | None:
        places = {old for connection, old in _list_tracked() if not old.is_default or connection.has_claims()}
        return next(filter(None, map(find, places)), None)

    if search() is None:
        return None
    gc.collect()  # a client that the program has dropped may linger in a reference cycle
    return search()


def _list_tracked() -> list[tuple[_Connection, Location]]:
    connections = [reference() for reference in _connected.keyrefs()]  # a copy, since other threads may be adding some
    return [(each, old) for each in connections if each and not each.is_closed and (old := _connected.get(each))]


def _describe_move(old: Location, new: Settings, user: str = "configure()") -> str | None:
    """Describe how new settings differ from those that a client took, if they do."""
    if old.took_endpoints and old.endpoints and new.endpoints and _differ(old.endpoints, new.endpoints):
        return f"uses the endpoints {old.endpoints}, but {user} selects {new.endpoints}"
    if old.took_namespace and new.namespace not in (None, old.namespace):
        return f"uses the namespace {old.namespace!r}, but {user} selects {new.namespace!r}"
    return None


# --- workers ---------------------------------------------------------------------------------------------------------


class _Bequest:
    def __reduce__(self) -> tuple[Any, ...]:
        """Never raise: that would end the thread with which a pool replaces its workers, which may not use lessor."""
        settings, refusal = _find_configured(), ""
        with suppress(BadRequest):  # a worker reports that by itself
            parse_endpoints((resolved := resolve(settings)).endpoints or "")
            refusal = _find_second_place(_to_default_location(resolved), "this worker")
        places = list({replace(old, key=None) for _, old in _list_tracked()})
        place, clusters = (
            (settings.endpoints, settings.namespace, settings.key),
            _inherited_test_clusters + _test_clusters,
        )
        return _inherit, (place, places, refusal, _split_variables.copy(), clusters)


bequests.append(_Bequest())


def _inherit(
    place: tuple[str | None, str | None, str | None],
    places: list[Location],
    refusal: str,
    split_variables: dict[str, tuple[str, str | None]],
    test_clusters: list[tuple[str, str]],
) -> None:
    """Put a new worker's locks where its parent has them.

    The worker has just imported the main module, which may have called `configure`. The parent made that call too, so
    whatever it has now is more recent.
    """
    global _configured, _inherited, _parents_refusal  # noqa: PLW0603 - per-process state
    _inherited_test_clusters[:], _parents_places[:], _parents_refusal = test_clusters, places, refusal
    fixed_variables.update(VARIABLES if places else ())
    for connection, own in _list_tracked() if refusal else ():
        if replace(own, key=None) not in places:  # the main module has created it again, but from the new environment
            log.error("closing a client of this worker, because %s", refusal)
            connection.begin_shutdown()
    _split_variables.update(split_variables)
    _last_tracked.clear()
    if place != (None, None, None):
        _inherited = Settings(*place)
        if _configured is not None and (_configured.endpoints or _configured.namespace or _configured.key is not None):
            _configured = _update(_configured, replace(_inherited, options=_configured.options))


def keep_parents_place(new: Settings) -> Settings:
    """Reduce a call of `configure` to what the parent has left open, if a worker makes it only to set itself up.

    The parent has probably made that call too, and may have made a later one. If it has not, and has used another
    place, nobody knows which of the two is meant, so this raises `BadRequest`.
    """
    if _inherited is None and not _parents_places:
        return new
    if not is_repeating_parent():
        _parents_places.clear()
        return new
    parent = _inherited or _NO_SETTINGS
    new = Settings(
        None if parent.endpoints else new.endpoints,
        None if parent.namespace else new.namespace,
        None if parent.endpoints or parent.key is not None else new.key,
        new.options,
    )
    for old in _parents_places:
        if move := _describe_move(old, new):
            raise BadRequest(
                f"this worker's parent {move} as a module is imported, so their locks would not exclude each other; "
                "import that module in the parent too, or have the pool's initializer call configure() itself"
            )
    return new


@contextmanager
def use_test_cluster(endpoints: str, key: str) -> Iterator[None]:
    """Point the default client at a test cluster, whatever the program or the environment has configured."""
    _test_clusters.append((endpoints, key))
    try:
        yield
    finally:
        _test_clusters.remove((endpoints, key))
