"""Asks an application's routers, schedulers and signals whether they already have a function.

A decorator such as `@app.get` registers a function and returns it unchanged. The framework never calls a wrapper that
is added above, and the function itself shows no trace of the mistake.
"""

import inspect
import sys
import weakref
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final

from ....platforms.modules import get_loaded
from ...runtime.with_statement import read_defining_locals


def _list_endpoints(router: Any) -> list[object]:
    return [getattr(route, "endpoint", None) for route in router.routes]


def _list_blueprint_views(blueprint: Any) -> list[object]:
    """A blueprint keeps each view in a callback, which adds it to the application later."""
    callbacks = filter(inspect.isfunction, blueprint.deferred_functions)
    return [cell.cell_contents for callback in callbacks for cell in callback.__closure__ or ()]


def _list_pending_jobs(scheduler: Any) -> list[object]:
    """A running scheduler is not asked, because it would query its job stores."""
    return [] if scheduler.running else [job.func for job in scheduler.get_jobs()]


def _list_receivers(signal: Any) -> list[object]:
    return [receiver() if isinstance(receiver, weakref.ref) else receiver for _, receiver, *_ in signal.receivers]


_REGISTRIES: Final[dict[tuple[str, str], Callable[[Any], Iterable[object]]]] = {
    ("starlette.applications", "Starlette"): _list_endpoints,  # FastAPI's classes extend these two
    ("starlette.routing", "Router"): _list_endpoints,
    ("flask", "Flask"): lambda app: app.view_functions.values(),
    ("flask", "Blueprint"): _list_blueprint_views,
    ("apscheduler.schedulers.base", "BaseScheduler"): _list_pending_jobs,
    ("django.dispatch", "Signal"): _list_receivers,
}
"""How to list the functions of each class, by its module and name. None of these modules is imported here."""


def find_registry(function: Any) -> str | None:
    """Return the name of the variable that has registered a function, or one that it wraps.

    Frameworks keep no list of their applications. So this searches the function's module, the factory that is defining
    the function, and the modules in which Django and its apps keep their signals.
    """
    with suppress(Exception):  # a subclass or another version of a framework must not break the lock
        return _search(function) if inspect.isfunction(function) else None
    return None


def _search(function: Callable[..., object]) -> str | None:
    wrappers: list[object] = []
    original = inspect.unwrap(function, stop=wrappers.append)
    layers = set(map(id, [*wrappers, original]))
    variables = original.__globals__ | read_defining_locals(original.__code__)
    if not layers.isdisjoint(map(id, variables.values())):
        return None  # a function that already has a name is getting a second, locked version on purpose
    scopes = [variables]
    if "django.dispatch" in sys.modules and original.__code__.co_flags & inspect.CO_VARKEYWORDS:  # as every receiver
        scopes += [vars(module).copy() for name, module in sys.modules.copy().items() if name.endswith(".signals")]
    for (module_name, class_name), list_functions in _REGISTRIES.items():
        if cls := get_loaded(module_name, class_name):
            for name, value in [item for scope in scopes for item in scope.items()]:
                # `isinstance` would evaluate proxies, such as Flask's `current_app`.
                if issubclass(type(value), cls) and not layers.isdisjoint(map(id, list_functions(value))):
                    return str(name)
    return None
