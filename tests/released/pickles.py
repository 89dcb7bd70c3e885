"""Records the last release's pickles of the objects in `samples.py`, and the names that those pickles need.

The folder in `pickles/` is named after that release. Its `.bin` files map the label of a sample to its own pickle.

- `pickle.bin` has the objects that `pickle` can save.
- `cloudpickle-3.N.bin` has the decorated functions, and the decorators that contain a closure. It holds bytecode, so
  only that version of Python can load it.
- `names.txt` lists the names that either file needs, and where the public functions and classes are defined, because
  an application's own pickles can name any of them. Every version of Python can check this list.
"""

import asyncio
import dis
import importlib
import inspect
import io
import os
import pickle
import shutil
import sys
import warnings
from collections.abc import Iterator
from importlib.util import resolve_name
from pathlib import Path
from types import CodeType, FunctionType, ModuleType

import cloudpickle

import lessor
import lessor.aio

from . import samples
from .names import MODULES

FOLDER = Path(__file__).with_name("pickles")
PLAIN = "pickle.bin"
BY_VALUE = f"cloudpickle-{sys.version_info.major}.{sys.version_info.minor}.bin"
NAMES = "names.txt"

ENDPOINTS = "<endpoints>"
NAMESPACE = "<namespace>"


def find_record() -> Path:
    """Return the folder of the recorded release."""
    (path,) = FOLDER.glob(f"*/{NAMES}")
    return path.parent


def read_names() -> list[str]:
    return (find_record() / NAMES).read_text(encoding="utf-8").splitlines()


def read_pickles(path: Path) -> dict[str, bytes]:
    return pickle.loads(path.read_bytes())


def load(data: bytes, values: dict[str, str]) -> object:
    """Load a sample, and replace its placeholders with the given values."""
    return _Unpickler(data, values).load()


def write_record(version: str) -> None:
    """Replace the record with today's pickles."""
    with lessor.embedded() as node, warnings.catch_warnings():
        warnings.filterwarnings("ignore", ".* was never used")
        warnings.filterwarnings("ignore", ".* ignores the arguments of")
        plain, by_value, names = asyncio.run(_save_samples(node.endpoints))
    names |= set(_list_public_names())
    shutil.rmtree(find_record())
    folder = FOLDER / version
    folder.mkdir()
    (folder / PLAIN).write_bytes(pickle.dumps(plain))
    (folder / BY_VALUE).write_bytes(pickle.dumps(by_value))
    lines = [f"{name}\n" for name in sorted(names) if name.replace(":", ".").split(".")[0] == "lessor"]
    (folder / NAMES).write_text("".join(lines), encoding="utf-8")


async def _save_samples(endpoints: str) -> tuple[dict[str, bytes], dict[str, bytes], set[str]]:
    plain, by_value, names = {}, {}, set()
    namespace = "recording"
    placeholders = {endpoints: ENDPOINTS, namespace: NAMESPACE, samples.DATABASE: samples.DATABASE}
    with lessor.connect(endpoints, namespace) as blocking:
        async with lessor.aio.Client(endpoints, namespace) as aio:
            for label, sample in _list_samples(blocking, aio):
                pickler = _CloudPickler(placeholders)
                data = pickler.dumps(sample)
                if pickler.functions:
                    by_value[label] = data
                else:
                    plain[label] = data = _Pickler(placeholders).dumps(sample)
                unpickler = _Unpickler(data, {ENDPOINTS: endpoints, NAMESPACE: namespace})
                unpickler.load()
                names.update(unpickler.names, *map(list_reached_names, pickler.functions))
    return plain, by_value, names


def _list_samples(blocking: lessor.Client, aio: lessor.aio.Client) -> Iterator[tuple[str, object]]:
    """Yield the samples with labels of the form API/ROLE/KIND. The role tells the test how to use the sample."""
    for prefix, api, client in [("blocking", lessor, blocking), ("asyncio", lessor.aio, aio)]:
        locks, decorators = samples.make_locks(api, client), samples.make_decorators(api, client)
        if api is lessor:
            locks["locked_transaction"], decorators["locked_transaction, name function"] = samples.make_transactions()
        for kind, block in (locks | samples.make_blocks(api, client)).items():
            yield f"{prefix}/block/{kind}", block
        for kind, decorator in decorators.items():
            yield f"{prefix}/decorator/{kind}", decorator
        for kind, decorator in (locks | decorators).items():
            yield f"{prefix}/function/{kind}", decorator(samples.make_function(api, kind))
            if kind.startswith("rate_limit"):  # the other decorators reject a generator function
                yield f"{prefix}/generator/{kind}", decorator(samples.make_function(api, kind, generator=True))
        for kind, recipe in samples.make_recipes(api).items():
            yield f"{prefix}/recipe/{kind}", recipe


def _list_public_names() -> Iterator[str]:
    for module in [lessor, *[importlib.import_module(f"lessor.{name}") for name in [*MODULES, "recipes.aio"]]]:
        for name in module.__all__:
            value = getattr(module, name)
            if inspect.isclass(value) or inspect.isfunction(value):
                yield f"{value.__module__}:{value.__qualname__}"


def list_reached_names(function: FunctionType) -> Iterator[str]:
    """Yield the names that a function looks up only when it runs, and that therefore do not fail when it is loaded.

    These are its imports, and the attributes of the modules, classes and objects that it has captured.
    """
    cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)
    captured = function.__globals__ | {name: cell.cell_contents for name, cell in cells}
    for code in _list_code(function.__code__):
        steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
        owner = None
        for index, step in enumerate(steps):
            if step.opname in ("LOAD_GLOBAL", "LOAD_DEREF"):
                owner = captured.get(step.argval)
                if isinstance(owner, ModuleType):
                    yield owner.__name__
            elif step.opname in ("LOAD_ATTR", "LOAD_METHOD") and owner is not None:
                yield from _name_attribute(owner, step.argval)
                owner = inspect.getattr_static(owner, step.argval, None)
            else:
                owner = None
            if step.opname == "IMPORT_NAME":
                level, imported = steps[index - 2].argval, steps[index - 1].argval
                module = resolve_name("." * level + step.argval, function.__globals__["__package__"])
                yield module
                for name in imported or ():
                    yield from _name_attribute(importlib.__import__(module, fromlist=imported), name)


def _list_code(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _list_code(constant)


def _name_attribute(owner: object, name: str) -> Iterator[str]:
    if isinstance(owner, ModuleType):
        value = getattr(owner, name)
        is_submodule = isinstance(value, ModuleType) and value.__name__ == f"{owner.__name__}.{name}"
        yield value.__name__ if is_submodule else f"{owner.__name__}:{name}"
    elif hasattr(cls := owner if isinstance(owner, type) else type(owner), name):  # otherwise the pickle contains it
        yield f"{cls.__module__}:{cls.__qualname__}.{name}"


class _Portable:
    """Makes a pickler save placeholders instead of this machine's addresses and paths."""

    def __init__(self, placeholders: dict[str, str]) -> None:
        self._file = io.BytesIO()
        self._placeholders = placeholders
        super().__init__(self._file)

    def dumps(self, sample: object) -> bytes:
        self.dump(sample)
        return self._file.getvalue()

    def persistent_id(self, value: object) -> str | None:
        if type(value) is not str:
            return None
        if os.path.isabs(value) and value.endswith(".py"):  # noqa: PTH117 - `co_filename` or `__file__`
            return f"<{Path(value).name}>"
        return self._placeholders.get(value)


class _Pickler(_Portable, pickle.Pickler):
    pass


class _CloudPickler(_Portable, cloudpickle.Pickler):
    """Collects the functions that it saves by value."""

    def __init__(self, placeholders: dict[str, str]) -> None:
        super().__init__(placeholders)
        self.functions: list[FunctionType] = []

    def reducer_override(self, value: object) -> object:
        reduced = super().reducer_override(value)
        if isinstance(value, FunctionType) and reduced is not NotImplemented:
            self.functions.append(value)
        return reduced


class _Unpickler(pickle.Unpickler):
    """Fills in the placeholders, and collects the names that it loads."""

    def __init__(self, data: bytes, values: dict[str, str]) -> None:
        super().__init__(io.BytesIO(data))
        self._values = values
        self.names: set[str] = set()

    def persistent_load(self, placeholder: str) -> str:
        return self._values.get(placeholder, placeholder)

    def find_class(self, module: str, name: str) -> object:
        self.names.add(f"{module}:{name}")
        return super().find_class(module, name)
