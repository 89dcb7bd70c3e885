"""A variable that has no effect is named once, and its value never."""

import json
import os
import re
import subprocess
import sys

import pytest

from lessor.cli.app import build_parser
from lessor.cli.command_tree import build_command_tree
from lessor.core.variables import SETTINGS, describe_unknown, find_unknown

from ..support.project import PACKAGES, ROOT, python_files

MISTAKES = {"LESSOR_NAMESPCE": "hunter2", "LESSOR_BANANA": "hunter2"}
WARNING = "ignoring the unknown environment variable LESSOR_NAMESPCE; did you mean LESSOR_NAMESPACE?"


def run(*arguments):
    environment = {name: text for name, text in os.environ.items() if name != "LESSOR_ENDPOINTS"} | MISTAKES
    result = subprocess.run([sys.executable, *arguments], env=environment, capture_output=True, text=True, check=False)
    assert "hunter2" not in result.stdout + result.stderr
    assert "ignoring" not in result.stdout
    return result.stderr


def test_the_list_has_exactly_the_variables_that_lessor_reads():
    helps = "".join(command.parser.format_help() for command in build_command_tree(build_parser()).walk())
    sources = "".join(path.read_text(encoding="utf-8") for path in python_files(*PACKAGES))
    names = {*re.findall(r"\[LESSOR_(\w+)\]", helps), *re.findall(r'"LESSOR_([A-Z_]+)"', sources)}
    assert set(SETTINGS) == names - {"LOCK_NAME", "LOCK_NAMESPACE", "LOCK_TOKEN"}


@pytest.mark.parametrize(
    ("name", "nearest"),
    [
        ("LESSOR_JION", "LESSOR_JOIN"),
        ("LESSOR_SECERT", "LESSOR_SECRET"),
        ("LESSOR_SECRET_KEY", "LESSOR_SECRET"),
        ("LESSOR_SECRET_PATH", "LESSOR_SECRET_FILE"),
        ("LESSOR_ENDPOINT", "LESSOR_ENDPOINTS"),
        ("LESSOR_ENDPOINT_URL", "LESSOR_ENDPOINTS"),
        ("LESSOR_DATA_DIR", "LESSOR_DATA"),
        ("LESSOR_NODE", "LESSOR_NODE_ID"),
        ("LESSOR_SESSION_DIRECTORY", "LESSOR_SESSION_DIR"),
        ("LESSOR_NAME_SPACE", "LESSOR_NAMESPACE"),
        ("LESSOR_NAMESPACE ", "LESSOR_NAMESPACE"),
        ("lessor_namespace", "LESSOR_NAMESPACE"),
        ("LESOR_NAMESPACE", "LESSOR_NAMESPACE"),
        ("LESSOR_HTP_PORT", "LESSOR_HTTP_PORT"),
        ("LESSOR_TLL", "LESSOR_TTL"),
        ("LESSOR_BIN", ""),
        ("LESSOR_ENV", ""),
        ("LESSOR_TLS", ""),
        ("LESSOR_JOB_NAME", ""),
        ("LESSOR_PORT", ""),
        ("LESSOR_URL", ""),
        ("LESSOR_ENABLED", ""),
        ("LESSOR_LOCK_TIMEOUT", ""),
    ],
)
def test_an_unknown_name_is_matched_with_the_intended_one(name, nearest):
    assert find_unknown({name: "1"}) == {name: nearest}


@pytest.mark.parametrize("service", ["LESSOR", "LESSOR_0", "LESSOR_WEB", "LESSOR_DATA"])
def test_the_variables_of_kubernetes_and_docker_are_expected(service):
    others = ("SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_CLIENT", "PORT_7411_TCP", "PORT_7411_TCP_ADDR", "ENV_LANG")
    injected = {"PORT": "tcp://127.0.0.1:7411", "NAME": "/shop/lessor"} | dict.fromkeys(others, "1")
    assert find_unknown({f"{service}_{name}": text for name, text in injected.items()}) == {}


def test_the_variables_of_our_own_files_and_of_other_programs_are_expected():
    patterns = ("compose*.yaml", "Dockerfile", "Makefile", ".ci/*", "deploy/**/*", "examples/**/*")
    paths = [path for pattern in patterns for path in ROOT.glob(pattern) if path.is_file() and path.suffix != ".pyc"]
    names = [name for path in paths for name in re.findall(r"\bLESSOR_\w+", path.read_text(encoding="latin-1"))]
    assert find_unknown(dict.fromkeys([*names, "LESSOPEN", "LESSON_PATH", "LESSOR", "DATA"], "1")) == {}


@pytest.mark.parametrize("separator", [":", ": ", " ", "\t"])
def test_a_value_that_has_become_part_of_the_name_is_not_shown(separator):
    [found] = find_unknown({f"LESSOR_SECRET{separator}hunter2": ""}).items()
    assert "hunter2" not in describe_unknown(*found)
    assert "LESSOR_SECRET" in describe_unknown(*found)


def test_a_name_cannot_control_the_terminal():
    assert describe_unknown("LESSOR_\x1b[2J", "").isprintable()


@pytest.mark.parametrize(
    ("command", "is_thorough"),
    [
        (["serve"], True),  # it warns even though it then lacks its options
        (["config", "show"], True),
        (["doctor", "--json", "--endpoints", "local:{}/none"], True),
        (["ls", "--endpoints", "local:{}/none"], False),
    ],
)
def test_commands_warn_once(tmp_path, command, is_thorough):
    printed = run("-m", "lessor", *[word.format(tmp_path) for word in command])
    assert printed.count(WARNING) == 1
    assert ("LESSOR_BANANA" in printed) == is_thorough


def test_a_json_log_gets_the_warning_as_a_record():
    [line] = [line for line in run("-m", "lessor", "serve", "--log-format", "json").splitlines() if WARNING in line]
    assert json.loads(line)["level"] == "warning"


@pytest.mark.parametrize(
    "call", ["lessor.connect(namespace='shop')", "lessor.aio.Client()", "lessor.lock('job').acquire()"]
)
def test_the_python_client_warns_once_even_if_it_finds_no_endpoints(call):
    printed = run("-c", f"import lessor.aio\ntry: {call}\nexcept lessor.BadRequest: {call}")
    assert printed.count(WARNING) == 1
    assert "LESSOR_BANANA" not in printed


def test_a_typo_is_nearer_than_a_name_without_the_last_word() -> None:
    assert find_unknown({"LESSOR_SESSIONS_DIR": "1"}) == {"LESSOR_SESSIONS_DIR": "LESSOR_SESSION_DIR"}
