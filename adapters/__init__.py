"""Adapters that expose lessor through other libraries' interfaces. Each one requires its library to be installed."""

from importlib import import_module
from typing import TYPE_CHECKING

if not TYPE_CHECKING:  # type checkers would accept any attribute of a module that defines `__getattr__`

    def __getattr__(name: str) -> object:
        """Import an adapter, and thus its library, on first use. With `lazy import`, `help` would need them all."""
        if name in ("adoption", "celery", "django", "sqlalchemy", "tooz"):
            return import_module(f".{name}", __name__)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
