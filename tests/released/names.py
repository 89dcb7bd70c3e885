"""Lists what programs can rely on in today's code, as lines in the format of `names.txt`."""

import importlib
import inspect
import json
import re
from collections.abc import Iterator
from contextlib import closing, redirect_stdout
from http.client import HTTPConnection
from io import StringIO
from pathlib import Path
from typing import Any

import lessor
from lessor.cli.app import build_parser, main
from lessor.cli.command_tree import build_command_tree

from ..support.nodes import running_node
from ..support.sockets import HOST, free_port
from ..web.conftest import WebClient, run_app
from ..web.test_following import read_messages

RECORD = Path(__file__).with_name("names.txt")

MODULES = "aio recipes fencing store testing web adapters.celery adapters.django adapters.sqlalchemy".split()
JSON_COMMANDS = "status,ls,show x,sessions,namespaces,semaphores,pins,register ls,member list,ls --work".split(",")
JSON_ROUTES = "leases name?name=x nodes overview sessions semaphores namespaces work?name=job".split()


def read_record() -> set[str]:
    return set(RECORD.read_text(encoding="utf-8").splitlines())


def write_record() -> None:
    """Replace the record with today's names."""
    lines = {*list_python_names(), *list_cli_names(), *list_service_names()}
    RECORD.write_text("".join(f"{line}\n" for line in sorted(lines)), encoding="utf-8")


def list_python_names() -> Iterator[str]:
    """Yield the exported names, the public members of exported classes, and the parameters of both."""
    for module in [lessor, *[importlib.import_module(f"lessor.{name}") for name in MODULES]]:
        for name in module.__all__:
            exported = getattr(module, name)
            yield from _describe(f"{module.__name__}.{name}", exported)
            bases = exported.__mro__ if inspect.isclass(exported) else ()
            members = {member for base in bases if base.__module__.startswith("lessor") for member in vars(base)}
            for member in members:
                if not member.startswith("_"):
                    yield from _describe(f"{module.__name__}.{name}.{member}", inspect.getattr_static(exported, member))


def _describe(name: str, value: object) -> Iterator[str]:
    yield f"name {name}"
    parameters = inspect.signature(value).parameters.values() if inspect.isfunction(value) else ()
    for position, parameter in enumerate([each for each in parameters if each.name not in ("self", "cls")]):
        if parameter.kind is parameter.POSITIONAL_OR_KEYWORD:
            yield f"argument {name}({parameter.name} at {position})"
        if parameter.kind in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
            yield f"argument {name}({parameter.name}=)"


def list_cli_names() -> Iterator[str]:
    """Yield the commands, their options, and the environment variables that their help mentions."""
    for command in build_command_tree(build_parser()).walk():
        name = f"lessor {command.full_name}".strip()
        yield f"command {name}"
        yield from (f"option {name} {flag}" for flag in command.parser._option_string_actions)
        for variable in re.findall(r"\b(?:LESSOR|LOCKTOPUS)(?:_[A-Z]+)+\b", command.parser.help_by_flag["--help"]()):
            yield f"variable {name} {variable}"


def list_service_names() -> Iterator[str]:
    """Yield the metrics, routes and JSON keys of a node that has one of everything."""
    port = free_port()
    with (
        running_node(http_port=port, http_host=HOST) as node,
        lessor.connect(node.endpoints) as client,
        run_app(node.endpoints) as web,
    ):
        client.create_namespace("reports")
        client.create_semaphore("workers", 4)
        client.pin("x", "auditor")
        client.acquire("x", ttl=600, data=b"shown").write(b"day 5")
        client.singleton("job", overdue_after="1d", ttl=600)(lambda: None)()
        for command in JSON_COMMANDS:
            with redirect_stdout(StringIO()) as output:
                main([*command.split(), "--json", "--endpoints", node.endpoints])
            yield from _list_keys(f"lessor {command}:", json.loads(output.getvalue()))
        for route in JSON_ROUTES:
            yield from _list_keys(f"/api/{route}:", json.loads(web.request("GET", f"/api/{route}")[2]))
        yield from _list_event_keys(web)
        for path, operations in json.loads(web.request("GET", "/api/openapi.json")[2])["paths"].items():
            methods = operations.keys() - {"parameters"}
            yield from (f"route {method.upper()} {path.removeprefix('/api')}" for method in methods)
        metrics = b"".join(server.request("GET", "/metrics")[2] for server in (WebClient(port), web)).decode()
        yield from (f"metric {name}" for name in re.findall(r"^# TYPE (lessor\w+)", metrics, re.MULTILINE))


def _list_event_keys(web: WebClient) -> Iterator[str]:
    """Read the stream up to its first change, like a subscriber that decodes the data of every event."""
    with closing(HTTPConnection(web.address, timeout=60)) as connection:
        connection.request("GET", "/api/events?name=x&since=0")
        for message in read_messages(connection.getresponse()):
            if "data" in message:
                yield from _list_keys(f"/api/events {message['event']}:", json.loads(message["data"]))
                if message["event"] == "event":
                    return


def _list_keys(path: str, value: Any) -> Iterator[str]:
    if isinstance(value, list):
        for item in value:
            yield from _list_keys(f"{path}[]", item)
    elif isinstance(value, dict):
        for key in value.keys() - {"counters"}:  # a counter appears only once it has counted
            yield f"json {path}.{key}"
            yield from _list_keys(f"{path}.{key}", value[key])
