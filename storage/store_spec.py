"""Parses the value of `--store` or `embedded(store=...)`, and loads the factory that it names.

The value may contain a password, so no error message repeats more of it than the name of the store.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Self
from urllib.parse import unquote
lazy from importlib import metadata  # slow to import, and most nodes have no custom store

from ..core.errors import BadRequest
from ..store import ENTRY_POINT_GROUP, StoreFactory
from .postgresql_url import EXAMPLE, PostgresqlUrl

_DOTTED_NAME: Final = r"[^\W\d]\w*(?:\.[^\W\d]\w*)*"
_STORE_NAME: Final = re.compile(rf"\w[\w.-]*|{_DOTTED_NAME}:{_DOTTED_NAME}")
_OPTION: Final = re.compile(r"([\w.-]+)=(.*)", re.DOTALL)
_URL_PASSWORD: Final = re.compile(r"://[^:/@]*:(.+)@")


@dataclass(frozen=True, slots=True)
class CustomStore:
    """A key-value store that the user provides. `str()` masks the values of its options."""

    name: str
    options: Mapping[str, str] = field(default_factory=dict, repr=False)
    factory: StoreFactory | None = field(default=None, repr=False)
    """None if the factory must be imported by its name."""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse `NAME` or `module:factory`, optionally followed by `?key=value&key=value`. Nothing is imported.

        >>> store = CustomStore.parse("my.stores:connect?password=a%26b&size=10")
        >>> str(store), store.options["password"]
        ('my.stores:connect?password=***&size=***', 'a&b')
        """
        name, _, query = text.partition("?")
        if not _STORE_NAME.fullmatch(name):
            raise BadRequest(
                f"must look like {EXAMPLE}, or name a key-value store as NAME or module:factory (not as a file path), "
                "with any options after it: NAME?key=value&key=value"
            )
        options = {}
        for pair in query.split("&") if query else ():
            match = _OPTION.fullmatch(pair)
            if match is None:
                raise BadRequest(
                    f"must list its options as {name}?key=value&key=value, with & in a value escaped as %26"
                )
            if match[1] in options:
                raise BadRequest(f"must not repeat the option {match[1]!r}")
            options[match[1]] = unquote(match[2])
        return cls(name, options)

    @classmethod
    def from_factory(cls, factory: StoreFactory) -> Self:
        """Name a factory after its function or class. Its `repr` could show arguments such as a password."""
        function = getattr(factory, "func", factory)  # unwrap `functools.partial`
        named = function if hasattr(function, "__qualname__") else type(function)
        return cls(f"{named.__module__}:{named.__qualname__}", factory=factory)

    def load_factory(self) -> StoreFactory:
        """Import the factory. Raise `BadRequest` if it cannot be found or imported."""
        if self.factory is not None:
            return self.factory
        entry_point = self._find_entry_point()
        try:
            factory: object = entry_point.load()
        except Exception as error:  # noqa: BLE001 - importing runs the user's code
            hint = ""
            if isinstance(error, ModuleNotFoundError):
                hint = "; install the module, or add its directory to PYTHONPATH"
            raise BadRequest(f"cannot load the store {self.name}: {self.describe_error(error)}{hint}") from None
        if not callable(factory):
            raise BadRequest(
                f"cannot load the store {self.name}: expected a class or function that opens the store, "
                f"got {type(factory).__name__}"
            )
        return factory

    def _find_entry_point(self) -> metadata.EntryPoint:
        if ":" in self.name:
            return metadata.EntryPoint(self.name, self.name, ENTRY_POINT_GROUP)
        installed = metadata.entry_points(group=ENTRY_POINT_GROUP)
        matches = {entry_point.value: entry_point for entry_point in installed if entry_point.name == self.name}
        if len(matches) > 1:
            raise BadRequest(
                f"several packages provide a store named {self.name!r}; use {' or '.join(sorted(matches))}"
            )
        if not matches:
            names = ", ".join(sorted(installed.names)) or "none"
            module, _, factory = self.name.rpartition(".")
            if factory != "py" and _STORE_NAME.fullmatch(f"{module}:{factory}"):
                raise BadRequest(
                    f"did you mean {module}:{factory}, with a colon? No store named {self.name!r} is installed "
                    f"(installed: {names})"
                )
            raise BadRequest(
                f"no store named {self.name!r} is installed (installed: {names}); install its package, name it as "
                "module:factory, give a postgresql:// URL, or omit --store to use SQLite"
            )
        return matches.popitem()[1]

    def describe_error(self, error: BaseException) -> str:
        """Format an exception from the user's code on one line, with the values of options hidden."""
        secrets = {value: f"<hidden value of {key}>" for key, value in self.options.items() if value}
        for value in self.options.values():
            if match := _URL_PASSWORD.search(value):
                secrets |= dict.fromkeys((match[1], unquote(match[1])), "***")
        text = str(error)
        if secrets:
            secrets |= {repr(secret)[1:-1]: mask for secret, mask in secrets.items()}
            alternatives = "|".join(map(re.escape, sorted(secrets, key=len, reverse=True)))
            text = re.sub(rf"(?<![^\W_])(?:{alternatives})(?![^\W_])", lambda match: secrets[match[0]], text)
        return f"{type(error).__name__}: {' '.join(text.split())}".removesuffix(": ")

    def __str__(self) -> str:
        return f"{self.name}?{'&'.join(f'{key}=***' for key in self.options)}".removesuffix("?")


type StoreSpec = str | StoreFactory | PostgresqlUrl | CustomStore
"""Any way to select a store other than SQLite."""


def parse_store(text: str) -> PostgresqlUrl | CustomStore:
    """Parse the value of `--store`. Raise `BadRequest` with a message that continues "the store ..."."""
    if text.startswith(("postgresql:", "postgres:")):
        return PostgresqlUrl.parse(text)
    return CustomStore.parse(text)


def resolve_store(spec: StoreSpec | None) -> PostgresqlUrl | CustomStore | None:
    """Validate a store spec of any type, and import its factory. Raise `BadRequest` if either fails."""
    if isinstance(spec, str):
        try:
            spec = parse_store(spec)
        except BadRequest as error:
            raise BadRequest(f"the store {error}") from None
    if spec is None or isinstance(spec, PostgresqlUrl):
        return spec
    if isinstance(spec, CustomStore):
        return CustomStore(spec.name, spec.options, spec.load_factory())
    if not callable(spec):
        raise BadRequest(f"the store must be a string, or a class or function that opens it, got {type(spec).__name__}")
    return CustomStore.from_factory(spec)
