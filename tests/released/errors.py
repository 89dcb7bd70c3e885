"""Records the last release's pickle of each public error, as a task queue's result backend would keep it."""

import importlib
import inspect
import pickle
from pathlib import Path

import lessor

from ..support.errors import example
from .names import MODULES

FOLDER = Path(__file__).with_name("errors")


def find_record() -> Path:
    """Return the file of the recorded release, whose stem is its version."""
    (path,) = FOLDER.glob("*.bin")
    return path


def read_record() -> dict[str, bytes]:
    return pickle.loads(find_record().read_bytes())


def write_record(version: str) -> None:
    """Replace the record with today's pickles."""
    saved = {name: pickle.dumps(example(kind)) for name, kind in list_public_errors().items()}
    find_record().unlink()
    (FOLDER / f"{version}.bin").write_bytes(pickle.dumps(saved))


def list_public_errors() -> dict[str, type[lessor.LessorError]]:
    """Return each error under the first of its public names."""
    names = {}
    for module in [lessor, *[importlib.import_module(f"lessor.{name}") for name in MODULES]]:
        for name in module.__all__:
            if inspect.isclass(kind := getattr(module, name)) and issubclass(kind, BaseException):
                names.setdefault(kind, f"{module.__name__}.{name}")
    return {name: kind for kind, name in names.items()}
