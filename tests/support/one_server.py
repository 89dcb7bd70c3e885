"""Takes a single server through each procedure of the manual, while each documented kind of client is connected."""

import json
import re
import secrets
import shlex
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ..docs.manual import Example, example, page_with
from .project import ROOT
from .waiting import until

CLIENTS = shlex.quote((ROOT / "tests/deploy/every_client.py").read_text(encoding="utf-8"))
"""The argument for `python -c`."""

ALL_CLIENTS = ["secret", "key", "web"]


def typed(*snippets: str) -> str:
    """Return the commands of the first example that contains the snippets."""
    return commands_of(example(*snippets))


def commands_of(block: Example) -> str:
    """Return the commands of an example, without the prompts and the output of a `console` block."""
    if block.language != "console":
        return block.text
    return "".join(line[2:] for line in block.text.splitlines(keepends=True) if line.startswith("$ "))


def quoted(command: str) -> str:
    """Return a command that the manual has in its prose."""
    page_with(f"`{command}`")
    return command


class Deployment(ABC):
    """One of the ways in which the manual runs a single server."""

    lessor = "lessor"
    """How the operator runs a command against the server."""

    backup = "lessor backup monday.lessor"
    restore: str
    """Snippets of the examples that save a backup, and that restore it."""

    @abstractmethod
    def type(self, script: str) -> str:
        """Run commands in the operator's terminal, where LESSOR_SECRET stays exported, and return their output."""

    @abstractmethod
    def open_clients(self, key: str) -> "subprocess.Popen[str]":
        """Run `CLIENTS` where an application would run, with the operator's secret and with `key` as SHOP_KEY."""

    @abstractmethod
    def install(self) -> str:
        """Start and initialize the server, and return the output."""

    @abstractmethod
    def restart(self) -> None:
        """Apply the operator's LESSOR_SECRET."""

    @abstractmethod
    def upgrade(self) -> None: ...

    @abstractmethod
    def lose_volume(self) -> None:
        """Destroy the data, and start the server again as its supervisor would."""

    @abstractmethod
    def grow(self) -> None: ...

    def back_up(self) -> None:
        self.type(typed(self.backup))

    def put_back(self, steps: str) -> str:
        return self.type(steps)


def follow_every_procedure(server: Deployment) -> None:
    old, new = secrets.token_hex(32), secrets.token_hex(32)
    tokens: list[int] = []

    @contextmanager
    def connect_clients(secret: str) -> Iterator[Callable[..., None]]:
        issue = f"export LESSOR_SECRET={secret}\n{server.lessor} keys issue shop --namespace shop 2>/dev/null"
        with server.open_clients(server.type(issue).strip()) as clients:

            def check(*, is_new_cluster: bool = False) -> None:
                assert clients.stdin
                assert clients.stdout
                print(file=clients.stdin, flush=True)
                report = json.loads(clients.stdout.readline())
                assert report["holding"] == ([] if is_new_cluster else ALL_CLIENTS)
                assert report["was_reset"] == is_new_cluster
                tokens.extend(report["tokens"])

            check()
            yield check

    def restart_with(secret: str) -> None:
        server.type(f"export LESSOR_SECRET={secret}")
        server.restart()

    def diagnose() -> str:
        report = server.type(f"{server.lessor} doctor 2>&1 || true")
        return "" if "is not responding" in report else report  # a container is up before its server listens

    server.type(f"export LESSOR_SECRET={old}")
    _, documented = example("$ docker exec lessor lessor init").text.split("\n", 1)
    assert documented in server.install()
    with connect_clients(old) as check:
        server.upgrade()
        check()
        restart_with(f"{old},{new}")
        check()

    with connect_clients(f"{new},{old}") as check:
        restart_with(f"{new},{old}")
        restart_with(new)
        check()

        server.back_up()
        server.lose_volume()
        diagnosis = until(diagnose, "the empty server responds")
        assert "lessor init" in diagnosis, diagnosis
        steps = typed(server.restore).replace("--longest-lease 5m", "--longest-lease 1s")
        server.type("head -c -1 monday.lessor >short.lessor")
        mistakes = steps.replace("monday.lessor", "short.lessor"), steps.replace("--data /", "--data /wrong/")
        output = server.put_back("".join(f"({mistake}) 2>&1 || true\n" for mistake in mistakes) + steps)
        assert re.search(r"(?s)is truncated.*is not a directory.*its previous files are in", output), output
        check(is_new_cluster=True)  # the key is from the backup, so the server has read the restored volume

    with connect_clients(new) as check:
        server.grow()
        check()
        server.type(f"{server.lessor} member can-stop 1")  # the other two are a majority
    assert tokens == sorted(set(tokens))
