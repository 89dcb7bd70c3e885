"""An option that chooses what is locked or destroyed, or skips a confirmation, never comes from the environment."""

import pytest

from lessor.cli.app import build_parser
from lessor.cli.config import load_config
from lessor.cli.parser import Parser, env_var_for
from lessor.core.variables import find_unknown

from .parsers import PARSERS, env_vars

SWITCHES = "read path all below yes force unblock retire overwrite replace".split()
VALUES = {"count": "2", "limit": "2", "token": "7", "public": "shop.pub", "right": "hold", "under": "users"}
VALUES |= dict.fromkeys(SWITCHES, "1")
IGNORED = {
    "bench": {"endpoints"},  # a variable must not make it load a running service
    "serve": {"port"},  # `lessor web` has a --port with another meaning
    "semaphore create": {"data"},  # LESSOR_DATA is the directory of a node, also in the container image
    "semaphore update": {"data"},
    "register put": {"version"},  # LESSOR_VERSION is what images and build scripts call the version of lessor
    "register erase": {"version"},
    "ls": {"search", "held-by", "limit", "marks", "work"},  # a leftover variable would hide leases
    "break": {"marks", "below"},  # a variable must not widen what it clears
    # A nested `lessor lock` would inherit them, and skip its command or some names, or be recorded as a job.
    "lock": {"every", "until-success", "any", "overdue-after"},
    "register ls": {"search"},
    "restore": {"data"},  # the image sets LESSOR_DATA, and replacing its contents must be asked for
}
"""No release has read a variable for these, so ignoring one changes nothing."""

REFUSED = [
    (command, name)
    for command, parser in sorted(PARSERS.items())
    for name in sorted((parser.option_names() & set(VALUES)) - IGNORED.get(command, set()))
]


def resolve(command, *arguments):
    parser = PARSERS[command]
    options = parser.parse_args(arguments)
    parser.resolve_options(options)
    return options


def test_no_risky_option_has_a_variable():
    assert {("lock", "read"), ("keys allow", "under"), ("break", "yes"), ("local stop", "retire")} <= set(REFUSED)
    for command, parser in PARSERS.items():
        assert not {f"--{name}" for name in {*VALUES, *IGNORED.get(command, ())}} & set(env_vars(parser)), command


def test_a_valid_value_is_refused_by_every_command_with_the_option(monkeypatch, capsys):
    for command, name in REFUSED:
        with monkeypatch.context() as patch, pytest.raises(SystemExit, match="2"):  # noqa: PT012
            patch.setenv(variable := env_var_for(name), VALUES[name])
            resolve(command)
        assert f"unset {variable}, and pass --{name} " in capsys.readouterr().err


def test_config_show_does_not_claim_that_the_variable_is_ignored(monkeypatch, run):
    assert find_unknown({env_var_for(name): text for name, text in VALUES.items()}) == {}
    monkeypatch.setenv("LESSOR_READ", "1")
    assert run("config", "show", "lock").err.startswith("lessor lock: LESSOR_READ is set, but --read ")


def test_a_switch_that_is_off_is_refused_without_advice_to_turn_it_on(monkeypatch, run):
    monkeypatch.setenv("LESSOR_READ", "0")
    result = run("lock", "x", "--", "true")
    assert result.code == 2
    assert "--read is too risky to inherit from the environment; unset LESSOR_READ\n" in result.err


@pytest.mark.parametrize("text", ["/opt/lessor", "s3cr3t", ""])
def test_any_other_value_is_ignored(text, monkeypatch, capsys):
    for name in ("PATH", "TOKEN", "YES"):
        monkeypatch.setenv(f"LESSOR_{name}", text)
    options = resolve("break", "--reason", "stuck")
    assert (options.path, options.token, options.yes, capsys.readouterr().err) == (False, None, False, "")


def test_a_command_without_the_option_ignores_its_variable(monkeypatch):
    monkeypatch.setenv("LESSOR_READ", "1")
    monkeypatch.setenv("LESSOR_LIMIT", "1")
    assert resolve("ls").limit is None


def test_a_script_may_keep_the_value_of_its_option_in_the_variable(monkeypatch):
    monkeypatch.setenv("LESSOR_TOKEN", "7")
    assert resolve("register put", "--token", "8").token == 8


@pytest.mark.parametrize("text", ["path = true", "[lock]\npath = true"])
def test_a_configuration_file_can_set_it(text, tmp_path):
    (path := tmp_path / "lessor.toml").write_text(text)
    options = PARSERS["lock"].parse_args([])
    PARSERS["lock"].resolve_options(options, load_config(str(path), build_parser()))
    assert options.path is True


def test_a_new_option_has_no_variable_unless_it_asks(monkeypatch):
    parser = Parser(prog="lessor new")
    parser.switch("--plain", help="")
    parser.switch("--asking", env=True, help="")
    monkeypatch.setenv("LESSOR_PLAIN", "1")
    monkeypatch.setenv("LESSOR_ASKING", "1")
    parser.resolve_options(options := parser.parse_args([]))
    assert (options.plain, options.asking) == (False, True)
