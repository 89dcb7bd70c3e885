"""Every command that the source quotes exists, and no message joins a lock's path with slashes."""

import ast
import re
import shlex
import tomllib
from functools import cache

import pytest

from lessor.cli.parser import split_command
from lessor.core.extras import explain_install

from ..support.project import ROOT
from .parsers import PARSERS

PACKAGES = "actors adapters cli client core fencing platforms storage testing transport web".split()

QUOTED = re.compile(r"`lessor (?!\w+:)([a-z][^`]*)`|as in: lessor ([a-z].*)|(?:use|example): lessor ([a-z].*)")
VALUES = {"endpoints": "h1:7411", "right": "hold"}
BUILDERS = ("format_command", "recommend", "recommend_here")


def flatten(node):
    """Return the text of a string, with 1 for each field of an f-string."""
    parts = node.values if isinstance(node, ast.JoinedStr) else [node]
    return "".join(part.value if isinstance(part, ast.Constant) else "1" for part in parts)


def is_text(node):
    return isinstance(node, ast.JoinedStr) or (isinstance(node, ast.Constant) and isinstance(node.value, str))


@cache
def read_sources():
    paths = [*ROOT.glob("src/lessor/*.py"), *[path for name in PACKAGES for path in (ROOT / name).rglob("*.py")]]
    sources = {path.relative_to(ROOT).as_posix(): path.read_text(encoding="utf-8") for path in paths}
    return {name: source for name, source in sources.items() if not source.startswith("# Generated")}


def list_commands(source):
    """Yield the words of each command, and whether they are meant as a whole command line."""
    nodes = list(ast.walk(ast.parse(source))) if re.search(r"[` ]lessor [a-z]|recommend|format_command", source) else []
    fragments = {id(part) for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
    for node in nodes:
        if is_text(node) and id(node) not in fragments:
            for found in QUOTED.finditer(flatten(node)):
                yield shlex.split(found[found.lastindex]), bool(found[3])
        elif isinstance(node, ast.Call) and getattr(node.func, "id", "") in BUILDERS:
            position = next((index for index, argument in enumerate(node.args[:2]) if is_text(argument)), None)
            if position is not None:
                words = [*flatten(node.args[position]).split(), *["1" for _ in node.args[position + 1 :]]]
                yield [*words, *[f"--{each.arg}={VALUES.get(each.arg, 1)}" for each in node.keywords]], True


def find_problem(words, *, is_whole):
    """A mention may leave arguments out, as in `lessor keys allow --claims`, but all that it names must exist."""
    name = " ".join(words[:2]) if " ".join(words[:2]) in PARSERS else words[0]
    if (parser := PARSERS.get(name)) is None:
        return "no such command"
    arguments, rest = split_command(words[len(name.split()) :])
    flags = {word.partition("=")[0] for word in arguments if word.startswith("-")}
    if unknown := flags - set(parser._option_string_actions):
        return f"no such option: {unknown}"
    if parser.commands and (is_whole or (arguments and not flags)):
        return "no such subcommand"
    if is_whole:
        values = [re.sub(r"^(N|TIME)$", "1", word) for word in arguments]  # placeholders for numbers
        try:
            options, extra = parser.parse_known_args(values)
            parser.assign_extra_args(options, extra)
            parser.assign_trailing_args(options, rest)
            parser.resolve_options(options)
        except SystemExit:
            return "it does not parse"
    return ""


@pytest.mark.deep
def test_every_quoted_command_exists_and_every_recommended_command_line_parses():
    commands = [(path, *found) for path, source in read_sources().items() for found in list_commands(source)]
    assert len(commands) > 200
    problems = [(path, words, find_problem(words, is_whole=is_whole)) for path, words, is_whole in commands]
    assert not "\n".join(str(problem) for problem in problems if problem[-1])


@pytest.mark.parametrize(
    "source",
    [
        "'run `lessor release`'",
        "f'run `lessor member move {node}`'",
        "'see `lessor ls --everything`'",
        "'to end it, use: lessor break --token 1'",
        "recommend(options, 'unpin', path)",
    ],
)
def test_a_wrong_command_is_found(source):
    [(words, is_whole)] = list_commands(source)
    assert find_problem(words, is_whole=is_whole)


@pytest.mark.slow
def test_every_recommended_installation_names_an_extra_or_its_package():
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]["optional-dependencies"]
    source = "\n".join(read_sources().values())
    named = re.findall(
        r"""(?:explain_install\(|require_extra\(|MissingExtra\(.*, |pip install -e .\.\[)["']?(\w+)["'\]]""", source
    )
    assert {"server", "web", "postgresql"} <= set(named) <= set(extras)
    assert shlex.split(re.search(r"pip install \S+", explain_install("web"))[0]) == ["pip", "install", ".[web]"]
    for package in re.findall(r'run: pip install (\w.*)"', source):
        assert package in [re.match(r"[\w-]+", each)[0] for extra in extras.values() for each in extra]


def test_no_message_joins_a_path_with_slashes():
    """That would name a different lock. Use `format_name` or `format_shell_name`."""
    joined = re.compile(r"""\{'/'\.join\(.*\)!r\}|repr\("/"\.join|\{[\w.]*(lease|ticket)\.name!r\}""")
    stored = ["core/wire/resources.py"]  # for the texts that state version 1 stores
    assert [path for path, source in read_sources().items() if joined.search(source)] == stored
