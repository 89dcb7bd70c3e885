"""Does for a spread's threads what Flask-SQLAlchemy and Django do for a request. It imports neither of them.

Both clean up only after a request, so a handler's cleanup happens here, before its shard is released. A cleanup that
fails is logged, and the others still run.

- Flask-SQLAlchemy 3 ties a session to the application context, which handlers inherit from the caller. They must not
  share that session, because one's rollback would lose another's rows. So each run of a handler or of the list's
  function gets its own, but only in the blocking API.
- Django ties a connection to a thread. A handler's thread, and the list's thread in either API, close their connections
  when they end, except those that threads share. An asyncio handler has no thread of its own, so nothing is closed
  for it.
"""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar, copy_context
from copy import copy
from functools import partial
from typing import Any

from ....platforms.modules import get_loaded
from ...errors import LockMisused

type OnError = Callable[[BaseException], None]

_commit_check: ContextVar[Callable[[Any], None] | None] = ContextVar("lessor_commit_check", default=None)
_is_in_spread: ContextVar[bool] = ContextVar("lessor_is_in_spread", default=False)


@contextmanager
def refusing_callers_queries(on_error: OnError) -> Iterator[None]:
    """Keep `own_flask_sessions` blocks from updating or deleting rows through the caller's Flask-SQLAlchemy sessions.

    Enter this around the whole spread, because listeners cannot change safely while its threads use a session.
    """
    with ExitStack() as cleanups:
        _attempt(partial(_watch_queries, cleanups, on_error), on_error)
        yield


@contextmanager
def own_flask_sessions(on_error: OnError) -> Iterator[None]:
    """Give the block its own Flask-SQLAlchemy sessions, if the current application has any, and then remove them.

    Their commits raise LockMisused while a session of the caller has modified objects.
    """
    pid, cleanups = os.getpid(), ExitStack()
    cleanups.callback(_is_in_spread.reset, _is_in_spread.set(True))
    _attempt(partial(_watch_commits, cleanups), on_error)
    _attempt(partial(_separate_sessions, cleanups, on_error), on_error)
    try:
        yield
    finally:
        if os.getpid() == pid:  # a forked child shares its sockets with the parent, which still uses them
            cleanups.close()


@contextmanager
def closing_django_connections(on_error: OnError) -> Iterator[None]:
    """Close this thread's Django connections after the block. A pool would never get them back otherwise."""
    pid = os.getpid()
    try:
        yield
    finally:
        if os.getpid() == pid:
            _attempt(partial(_close_connections, on_error), on_error)


def _attempt(step: Callable[[], object], on_error: OnError) -> None:
    try:
        step()
    except BaseException as error:  # noqa: BLE001 - it must neither keep a shard nor prevent the other steps
        on_error(error)


def _separate_sessions(cleanups: ExitStack, on_error: OnError) -> None:
    """Replace the application context with a shallow copy, because a session belongs to the identity of a context.

    The copy shares `g` and all else. It is not pushed, since that sends signals, and popping it would run the teardown
    hooks, which close the caller's resources.
    """
    if not (extensions := _find_extensions()):
        return
    callers = sys.modules["flask.globals"].app_ctx._get_current_object()  # public, despite its name
    variables = [variable for variable, value in copy_context().items() if value is callers]
    if not variables:
        raise RuntimeError("this version of Flask is not supported, so use `with app.app_context()` in each handler")
    own = copy(callers)
    for variable in variables:
        cleanups.callback(variable.reset, variable.set(own))
    for extension in extensions:
        registry = _get_registry(extension)
        if registry is not None and not registry.has():  # with a custom `scopefunc`, it may still be the caller's
            cleanups.callback(_attempt, extension.session.remove, on_error)
    for variable in variables:
        cleanups.callback(variable.set, own)  # this runs first, in case the block has left another context pushed


def _watch_queries(cleanups: ExitStack, on_error: OnError) -> None:
    for registry in _find_used_registries():
        if isinstance(session := registry(), sys.modules["sqlalchemy.orm"].Session):  # not a test's stand-in
            event, listener = (
                sys.modules["sqlalchemy"].event,
                (session, "do_orm_execute", partial(_check_query, registry)),
            )
            event.listen(*listener)
            cleanups.callback(_attempt, partial(event.remove, *listener), on_error)


def _check_query(registry: Any, state: Any) -> None:
    if not (_is_in_spread.get() and (state.is_update or state.is_delete)):
        return
    if not (registry.has() and registry() is state.session):  # a custom `scopefunc` may share it on purpose
        raise LockMisused(
            "this query belongs to the session of spread's caller, so `db.session.commit()` would not save its "
            "changes, because each handler, and the list's function, has a session of its own; build the query there, "
            "from objects that were loaded there"
        )


def _watch_commits(cleanups: ExitStack) -> None:
    """Have the sessions that are created in this context check the caller's sessions whenever they commit."""
    registries = _find_used_registries()
    for registry in registries:
        if not isinstance(registry.createfunc, _WatchingFactory):
            registry.createfunc = _WatchingFactory(registry.createfunc)
    if callers := [registry() for registry in registries]:
        cleanups.callback(_commit_check.reset, _commit_check.set(partial(_check_commit, callers)))


class _WatchingFactory:
    """Wraps the function that creates a scoped session, and adds the current context's check, if any, to each one.

    A listener for the sessions' class cannot be added safely while other threads commit. One for a session that is
    created in advance would be lost at `db.session.remove()`, and make `db.session(**options)` raise.
    """

    def __init__(self, create: Callable[[], Any]) -> None:
        self._create = create

    def __call__(self) -> Any:
        session = self._create()
        if (check := _commit_check.get()) is not None:
            with suppress(Exception):  # tests may create something other than a session
                sys.modules["sqlalchemy"].event.listen(session, "before_commit", check)
        return session


def _check_commit(callers: list[Any], _session: object) -> None:
    if any(map(_has_modified_objects, callers)):
        raise LockMisused(
            "the session of spread's caller has changes that this commit would not save, because each handler, and the "
            "list's function, has a session of its own; load the objects again there, for example with "
            "`db.session.get`, and commit the caller's own changes before it calls spread"
        )


def _has_modified_objects(session: Any) -> bool:
    """Return whether a session has uncommitted updates, including those that a lazy load has already flushed.

    Unlike `Session.dirty`, this iterates over a copy, because other handlers may be changing the objects.
    """
    if not isinstance(session, sys.modules["sqlalchemy.orm"].Session):  # a test's stand-in
        return False
    objects = [state.obj() for state in session.identity_map._modified.copy()]
    try:
        has_changes = any(session.is_modified(each) for each in objects if each is not None)
    except RuntimeError, KeyError:  # another handler is changing or flushing one of them
        return True
    return has_changes or bool(getattr(session.get_transaction(), "_dirty", None))


def _find_used_registries() -> list[Any]:
    """Return the registries that have a session for the current scope."""
    return [each for each in map(_get_registry, _find_extensions()) if each is not None and each.has()]


def _get_registry(extension: Any) -> Any:
    """Return the registry of the extension's scoped session, or None if a test has put a plain session there."""
    return getattr(extension.session, "registry", None)


def _find_extensions() -> set[Any]:
    """Return the current application's instances of Flask-SQLAlchemy 3. Earlier ones have a session for each thread."""
    kind = get_loaded("flask_sqlalchemy.extension", "SQLAlchemy")
    if kind is None or not sys.modules["flask"].has_app_context():
        return set()
    app = sys.modules["flask"].current_app
    # `extensions` names only the last instance, but each one registers a method as a teardown hook.
    owners = [getattr(hook, "__self__", None) for hook in app.teardown_appcontext_funcs]
    return {each for each in [app.extensions.get("sqlalchemy"), *owners] if isinstance(each, kind)}


def _close_connections(on_error: OnError) -> None:
    """Django keeps connections by thread and not by context, so the copied context holds none of the caller's."""
    connections = get_loaded("django.db", "connections")
    if connections is None or not sys.modules["django.conf"].settings.configured:
        return
    for connection in connections.all(initialized_only=True):
        if _is_private(connection):
            _attempt(connection.close, on_error)  # this also rolls back an atomic block that was left open


def _is_private(connection: Any) -> bool:
    try:
        connection.validate_thread_sharing()
    except sys.modules["django.db"].DatabaseError:  # another's, as when gevent patched threads after Django's import
        return False
    return not connection.allow_thread_sharing
