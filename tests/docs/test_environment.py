"""The table of environment variables agrees with the sources."""

import re

from lessor.cli.app import build_parser
from lessor.cli.command_tree import build_command_tree

from ..support.project import PACKAGES, python_files
from .manual import PAGES

READ_BY_UVICORN = {"FORWARDED_ALLOW_IPS"}
VARIABLE = re.compile(r'"(LESSOR_[A-Z_]+)"|os\.(?:environ\.get\(|environ\[|getenv\()"(\w+)"')


def test_the_table_has_every_variable_in_the_sources_and_invents_none() -> None:
    rows = re.findall(r"^\| (`.*?) \| (.*?) \|", PAGES["docs/reference/environment.md"].text, re.MULTILINE)
    documented = {name: readers for names, readers in rows for name in re.findall(r"\w+", names)}
    sources = "".join(path.read_text(encoding="utf-8") for path in python_files(*PACKAGES))
    in_sources = {own or other for own, other in VARIABLE.findall(sources)}
    assert in_sources - documented.keys() == set()

    helps = {command.full_name: command.parser.format_help() for command in build_command_tree(build_parser()).walk()}
    for name in documented.keys() - in_sources - READ_BY_UVICORN:  # these must belong to options
        commands = {command for command, text in helps.items() if f"[{name}]" in text}
        assert commands, name
        if documented[name] != "Commands":
            assert set(re.findall(r"`lessor ([\w ]+)`", documented[name])) == commands, name
