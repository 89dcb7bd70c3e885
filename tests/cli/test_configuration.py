"""Options in a configuration file: their meaning, common encodings, and `lessor config show`."""

import argparse
import codecs
import functools
from pathlib import Path

import pytest

from lessor.cli import exit_codes
from lessor.cli.app import build_parser
from lessor.cli.config import load_config

from ..support.tiers import mostly_slow
from .commands import DEAD_ENDPOINT, Run

FILE = """\
# for all commands
endpoints = ["tcp://127.0.0.1:1", "tcp://127.0.0.1:2"]
request-timeout = 0.5

[serve]
node-id = 1
cluster = {1 = "tcp://h1:7411", 2 = "tcp://h2:7411"}
strict-namespaces = true

[register.put]
version = 7
"""


full_parser = functools.cache(build_parser)


def parse(path: Path, *arguments: str) -> argparse.Namespace:
    """Parse a command line, taking the remaining options from the file at `path`."""
    options = build_parser(arguments[0]).parse_args(arguments)
    options.parser.resolve_options(options, load_config(str(path), full_parser()))
    return options


@pytest.fixture
def config(tmp_path: Path) -> Path:
    path = tmp_path / "lessor.toml"
    path.write_text(FILE)
    return path


def test_options_come_from_the_file(config: Path) -> None:
    assert parse(config, "ls").endpoints == ["tcp://127.0.0.1:1", "tcp://127.0.0.1:2"]
    assert parse(config, "ls").request_timeout == 0.5
    node = parse(config, "serve", "--data", "x")
    assert (node.node_id, node.strict_namespaces) == (1, True)
    assert node.cluster == {1: "tcp://h1:7411", 2: "tcp://h2:7411"}
    assert parse(config, "register", "put", "x", "text", "--token", "1").version == 7


def test_the_environment_overrides_the_file_and_the_command_line_overrides_both(
    config: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LESSOR_REQUEST_TIMEOUT", "2s")
    assert parse(config, "ls").request_timeout == 2
    assert parse(config, "ls", "--request-timeout", "3s").request_timeout == 3


def test_a_general_option_in_the_file_does_not_affect_bench(tmp_path: Path) -> None:
    """`bench` must not load a running service because the file names its endpoints."""
    path = tmp_path / "lessor.toml"
    path.write_text('endpoints = ["tcp://h1:7411"]')
    assert parse(path, "bench").endpoints is None
    path.write_text('[bench]\nendpoints = ["tcp://h1:7411"]')
    assert parse(path, "bench").endpoints == ["tcp://h1:7411"]


@pytest.mark.parametrize(
    "contents",
    mostly_slow(
        [
            codecs.BOM_UTF8 + FILE.encode(),
            codecs.BOM_UTF16_LE + FILE.encode("utf-16-le"),
            codecs.BOM_UTF16_BE + FILE.encode("utf-16-be"),
            FILE.replace("\n", "\r\n").encode(),
            FILE.replace("\n", "\r").encode(),
            FILE.replace("node-id", "Node_ID").replace("serve", "Serve").replace("true", "True").encode(),
            FILE.replace(" = ", "\u00a0=\u00a0").encode(),
        ]
    ),
    ids=["UTF-8 with a mark", "UTF-16", "big UTF-16", "Windows", "old Mac", "letter case", "hard spaces"],
)
def test_the_encoding_of_the_file_does_not_matter(contents: bytes, config: Path, run: Run) -> None:
    clean = run("config", "show", "--json", "--config", str(config)).out
    config.write_bytes(contents)
    assert run("config", "show", "--json", "--config", str(config)).out == clean


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "message"),
    mostly_slow(
        [
            ("[web]\nport = 99999", "line 2: port: must be between 0 and 65535, got '99999'"),
            ("request-timeout = 'soon'", "line 1: request-timeout: must be a number of seconds"),
            ("\nrequest-timeou = 1", "line 2: lessor has no option 'request-timeou'; did you mean `request-timeout`?"),
            ("port = 1", "line 1: lessor has no option 'port'; it belongs under [serve] or [web]"),
            ("[serve]\nnode = 1", "line 2: `lessor serve` has no option 'node'; did you mean `node-id`?"),
            ("[semaphore]\nlimit = 1", "line 2: `lessor semaphore` has no option 'limit'"),
            ("config = 'other.toml'", "line 1: lessor has no option 'config'"),
            ("json = 2027-01-31", "line 1: json must be a string, a number, a boolean or a list, got 2027-01-31"),
            ("Json = true\njson = false", "line 2: json is set twice"),
            ("json =", "is not valid TOML: Invalid value"),
            ("json = true\n# caf\udce9", "line 2: not valid UTF-8; save the file as UTF-8"),
        ]
    ),
)
def test_an_invalid_option_is_reported_with_its_line(text: str, message: str, config: Path, run: Run) -> None:
    config.write_bytes(text.encode(errors="surrogateescape"))
    result = run("config", "show", "--config", str(config))
    assert result.code == exit_codes.USAGE
    assert message in result.err


def test_an_unreadable_file_is_an_error(tmp_path: Path, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LESSOR_CONFIG", str(tmp_path / "none"))
    result = run("status", "--endpoints", DEAD_ENDPOINT)
    assert result.code == exit_codes.USAGE
    assert f"cannot read the configuration file {tmp_path}/none: No such file or directory" in result.err


@pytest.mark.slow
def test_show_lists_each_option_with_its_source(config: Path, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LESSOR_LOG_LEVEL", "debug")
    result = run("config", "show", "serve", "--config", str(config), "--json")
    options = {option["option"]: (option["value"], option["from"]) for option in result.json["options"]}
    assert options["node-id"] == ("1", f"{config}, line 6")
    assert options["log-level"] == ("debug", "environment variable LESSOR_LOG_LEVEL")
    assert options["cluster-name"] == ("lessor", "default")
    assert options["data"] == (None, None)
    lines = run("config", "show", "serve", "--config", str(config)).out.splitlines()
    assert ["serve", "data", "missing"] in [line.split() for line in lines]


@pytest.mark.slow
def test_show_lists_each_configured_option_once(config: Path, run: Run) -> None:
    assert "no options are set" in run("config", "show").err
    lines = run("config", "show", "--config", str(config)).out.splitlines()
    assert [line.split()[:3] for line in lines if "request-timeout" in line] == [["all", "request-timeout", "0.5"]]
    assert "did you mean `lessor config show serve`?" in run("config", "show", "serv").err


@pytest.mark.parametrize("text", ["~/data", "$HOME/data", "${HOME}/data"])
def test_paths_are_expanded_unless_the_literal_one_has_data(
    tmp_path: Path, text: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    config = tmp_path / "lessor.toml"
    config.write_text(f'key = "{text}.key"\n[serve]\nnode-id = 1\ncluster = "1=h1"\ndata = "{text}"\n')
    Path(text).mkdir(parents=True)
    assert parse(config, "serve").data == tmp_path / "home/data"
    assert parse(config, "status").key == str(tmp_path / "home/data.key")
    assert capsys.readouterr().err == ""
    Path(text, "node.db").touch()
    assert parse(config, "serve").data == Path(text)
    assert f"line 5: data: using the existing {tmp_path / text} instead" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "problem"), [("$NOT_SET/data", "NOT_SET is not set"), ("~no-user/x", "home directory")]
)
def test_a_path_that_cannot_be_expanded_is_rejected(tmp_path: Path, run: Run, text: str, problem: str) -> None:
    (tmp_path / "lessor.toml").write_text(f'[serve]\ndata = "{text}"\n')
    result = run("serve", "--config", str(tmp_path / "lessor.toml"))
    assert (result.code, problem in result.err) == (exit_codes.USAGE, True)


def test_a_literal_path_that_links_to_a_missing_volume_is_not_passed_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "lessor.toml").write_text('[serve]\nnode-id = 1\ncluster = "1=h1"\ndata = "~/data"\n')
    Path("~").mkdir()
    Path("~/data").symlink_to(tmp_path / "not-mounted")
    assert parse(tmp_path / "lessor.toml", "serve").data == Path("~/data")


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        pytest.param("endpoints = " + "[\n" * 20_000, "nested too deeply", id="lists"),
        pytest.param("endpoints" + ".a" * 1400 + " = 1", "nested too deeply", id="tables"),
        pytest.param("a." * 30_000 + "a = 1", "line 1: longer than", id="key"),
        pytest.param("\nttl = " + "9" * 5000, "line 2: longer than", id="number"),
        pytest.param("ttl = 0x" + "f" * 2990 + "\n" * 60_000 + "x = 1", "has no option", id="blank lines"),
        pytest.param("# padding\n" * 10_000, "larger than 64 KiB", id="file"),
    ],
)
def test_a_huge_or_deeply_nested_file_is_refused(run: Run, config: Path, text: str, cause: str) -> None:
    config.write_text(text)
    result = run("ls", "--config", str(config))
    assert (result.code, cause in result.err) == (exit_codes.USAGE, True), result.err


def test_an_endless_file_is_refused(run: Run) -> None:
    assert "larger than" in run("ls", "--config", "/dev/zero").err
