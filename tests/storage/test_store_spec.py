"""Selecting a store: entry points, `module:factory`, callables and options, and the errors for each."""

import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from lessor.core.errors import BadRequest
from lessor.storage.directory import DataDirectory
from lessor.storage.failures import StorageFailed
from lessor.storage.postgresql_url import PostgresqlUrl
from lessor.storage.store_spec import CustomStore, parse_store, resolve_store

from ..support.tiers import mostly_slow
from .histories import ALICE
from .stores import MemoryStore

MODULE = """
class Store:
    def __init__(self, config): self.config = config
    def read(self, start, stop): return []
    async def commit(self, batch): pass
    def close(self): pass

async def connect(config): pass

VERSION = 1
"""


def install(site: Path, package: str, entry_point: str) -> None:
    info = site / f"{package}-1.0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text(f"Name: {package}\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text(f"[lessor.stores]\n{entry_point}\n")


@pytest.fixture(autouse=True)
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory on `sys.path` with a package that registers the store `my-store`."""
    site = tmp_path / "site"
    site.mkdir()
    (site / "my_store.py").write_text(MODULE)
    (site / "broken_store.py").write_text("1 / 0")
    install(site, "my_store", "my-store = my_store:Store")
    monkeypatch.syspath_prepend(site)
    monkeypatch.delitem(sys.modules, "my_store", raising=False)
    return site


@pytest.mark.parametrize("name", ["my-store", "my_store:Store"])
def test_a_factory_is_loaded_by_name_with_its_options(name: str) -> None:
    spec = resolve_store(f"{name}?url=db://me:ge%26heim@h/d?a=1+2&empty=")
    assert spec.factory is sys.modules["my_store"].Store
    assert spec.options == {"url": "db://me:ge&heim@h/d?a=1+2", "empty": ""}
    assert str(spec) == f"{name}?url=***&empty=***"
    assert "heim" not in repr(spec)


def test_a_factory_is_called_once_with_its_directory_and_options(tmp_path: Path) -> None:
    store = MemoryStore()
    with DataDirectory(tmp_path / "data", ALICE, store=CustomStore("mine", {"size": "1"}, store.open)) as directory:
        directory.open_journal().close()
        assert store.open_count == 1
    assert store.open_count == 0
    assert (store.config.directory, store.config.options) == (tmp_path / "data" / "store", {"size": "1"})


def test_a_postgresql_url_still_selects_postgresql() -> None:
    assert resolve_store("postgres://h/db") == parse_store("postgres://h/db") == PostgresqlUrl("postgres://h/db")


def test_the_name_of_a_callable_omits_its_arguments() -> None:
    assert str(resolve_store(partial(dict, password="hunter2"))) == "builtins:dict"


@pytest.mark.parametrize(
    ("spec", "message"),
    mostly_slow(
        [
            ("", "the store must look like postgresql://.* NAME or module:factory"),
            ("mysql://me:hunter2@h/db", "must look like"),
            ("postgresql:/me:hunter2@h/db", "special characters in the password"),
            ("postgresql:hunter2", "must look like"),
            ("host=h password=hunter2", "must look like"),
            ("examples/my_store.py:Store", "not as a file path"),
            ("my-store?hunter2", r"options as my-store\?key=value"),
            ("my-store?password=a&hunter2", "escaped as %26"),
            ("my-store?a=hunter2&a=2", "must not repeat the option 'a'"),
            ("my-stor?password=hunter2", r"no store named 'my-stor' is installed \(installed: my-store\)"),
            ("my_store.Store?password=hunter2", "^did you mean my_store:Store, with a colon"),
            ("my_store.py", "name it as module:factory"),
            ("sqlite", "omit --store to use SQLite"),
            ("my_stor:Store?password=hunter2", "No module named 'my_stor'; .* PYTHONPATH"),
            ("my_store:Stor", "has no attribute 'Stor'"),
            ("my_store:VERSION", "expected a class or function that opens the store, got int"),
            ("broken_store:Store", "cannot load the store broken_store:Store: ZeroDivisionError"),
            (MemoryStore(), "a class or function that opens it, got MemoryStore"),
        ]
    ),
)
def test_an_invalid_spec_is_explained_and_creates_nothing(tmp_path: Path, spec: object, message: str) -> None:
    with pytest.raises(BadRequest, match=message) as error:
        DataDirectory(tmp_path / "data", ALICE, store=spec)
    assert "hunter2" not in str(error.value)
    assert not (tmp_path / "data").exists()


def test_an_ambiguous_name_is_refused(site: Path) -> None:
    install(site, "other", "my-store = other:Store")
    with pytest.raises(BadRequest, match=r"several packages provide .*; use my_store:Store or other:Store"):
        resolve_store("my-store")


@pytest.mark.parametrize(
    ("spec", "error", "message"),
    mostly_slow(
        [
            (lambda config: None, BadRequest, "returned NoneType, which has no method 'read'"),
            ("my_store:connect", BadRequest, "the factory of the store my_store:connect must not be async"),
            ("my-store", BadRequest, "the method 'commit' of the store my-store must not be async"),
            (lambda: None, StorageFailed, "cannot open the store .* takes 0 positional arguments"),
            (
                lambda config: 1 / 0,
                StorageFailed,
                r"ZeroDivisionError: division by zero \(test_store_spec.py:\d+\); fix",
            ),
        ]
    ),
)
def test_a_faulty_factory_leaves_the_directory_usable(
    tmp_path: Path, spec: object, error: type[Exception], message: str
) -> None:
    with pytest.raises(error, match=message):
        DataDirectory(tmp_path / "data", ALICE, store=spec)
    DataDirectory(tmp_path / "data", ALICE).close()


@pytest.mark.parametrize(
    ("text", "masked"),
    [
        ("cannot reach db://me:ge%40heim@h/d", "cannot reach <hidden value of url>"),
        ("login 'me' with 'ge@heim'\nfailed", "login 'me' with '***' failed"),
        (repr("a\\b"), "'<hidden value of token>'"),
        ("1 of 10 attempts", "<hidden value of tries> of 10 attempts"),
    ],
)
def test_options_are_masked_in_errors(text: str, masked: str) -> None:
    spec = CustomStore("mine", {"url": "db://me:ge%40heim@h/d", "token": "a\\b", "tries": "1", "empty": ""})
    assert spec.describe_error(OSError(text)) == f"OSError: {masked}"


def test_the_interface_and_the_contract_tests_need_no_server_packages() -> None:
    program = (
        "import sys; sys.modules.update(dict.fromkeys(['pykka', 'sqlite_utils', 'pytest', 'zmq', 'cbor2']));"
        "import lessor.store; from lessor.testing import StoreContract, check_store"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
