"""Replays the manual's `console` blocks against real nodes, and compares what the commands print.

A new block needs a row in `SCENES`, which names the function that sets up its situation, or in `ELSEWHERE`.
"""

import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ..support.project import ROOT
from ..support.tiers import mostly_slow
from . import scenes
from .manual import Example, examples
from .terminal import Terminal, is_as_shown, is_in_log

Scene = Callable[[Terminal], object]

SCENES: dict[str, Scene] = {
    "lessor serve --store lmdb": scenes.clone_with_lmdb,
    "$ lessor serve --node-id": scenes.new_hosts,
    "$ lessor serve --data": scenes.new_host,
    "$ lessor init --endpoints lessor://h1,h2,h3": scenes.empty_cluster,
    "lessor init": scenes.empty_server,
    "$ lessor ls --marks": scenes.marks,
    "$ lessor break api": scenes.permits_of_a_user,
    "--marks --reason": scenes.marks,
    "$ lessor ls --work": scenes.work,
    "$ lessor ls --search shards": scenes.shards,
    "$ lessor ls --search exports": scenes.queued_celery_task,
    "$ lessor ls\n": scenes.queue,
    "$ lessor show nightly-report": scenes.queue,
    "$ lessor lock daily-report": scenes.new_job,
    "h7:2210": scenes.held_lock,
    "host h7 is gone": scenes.held_lock,
    "was restored from a backup": scenes.restored_server,
    "$ lessor keys allow shop": scenes.key_issued_after_the_backup,
    "node 3 is not responding": scenes.cluster_without_node_3,
    "$ lessor status": scenes.cluster,
    "$ lessor member replace": scenes.emptied_node_2,
    "$ lessor member update": scenes.moved_node_2,
    "$ lessor member add": scenes.waiting_node_4,
    "$ lessor member remove": scenes.cluster_of_four,
    "$ lessor member": scenes.formed_cluster,
    "$ lessor local stop": scenes.local_directory,
    "--from-data": scenes.stopped_server,
    "$ lessor restore": scenes.stopped_after_a_backup,
    "$ lessor semaphore create": scenes.server,
    "$ lessor semaphore resize": scenes.partner_semaphore,
    "$ lessor backup": scenes.server,
    "$ lessor lock": scenes.server,
    "$ lessor hold": scenes.server,
    "$ lessor namespace create": scenes.server,
}
"""The scene for the blocks that contain a snippet. The first match counts."""

ELSEWHERE = {
    "docs/operations/security.md": "tests/docs/test_keys.py",
    "docs/reference/web.md": "tests/web/test_guide.py",
}
"""The pages whose blocks another test replays."""

IN_CONTAINER = re.compile(r"^(docker exec lessor|docker compose exec -T lessor|kubectl exec lessor-0 --) ")
SET_UP = ("export LESSOR_", "docker compose up")
"""The scenes stand in for these commands. tests/deploy/ runs them as they are."""


def find_scene(block: Example) -> Scene | None:
    return next((scene for snippet, scene in SCENES.items() if snippet in block.text), None)


BLOCKS = [block for block in examples("console") if block.page not in ELSEWHERE]


def test_every_console_block_is_replayed() -> None:
    assert [f"{block.page}:{block.line}" for block in BLOCKS if not find_scene(block)] == []
    assert [test for test in ELSEWHERE.values() if "console" not in (ROOT / test).read_text(encoding="utf-8")] == []


def distinct_sessions() -> Iterator[object]:
    """Yield each block's scene, and its commands with their output. Blocks that amount to the same run only once."""
    sessions = {}
    for block in BLOCKS:
        before, *parts = re.split(r"(?m)^\$ (.*)\n", block.text)
        assert not before, f"{block.page}:{block.line} must start with a command"
        steps = tuple(
            (IN_CONTAINER.sub("", command), shown)
            for command, shown in zip(parts[::2], parts[1::2], strict=True)
            if shown or not command.startswith(SET_UP)
        )
        if scene := find_scene(block):
            sessions[scene, steps] = f"{block.page}:{block.line}"
    for (scene, steps), name in sessions.items():
        yield pytest.param(scene, steps, id=name)


@pytest.mark.parametrize(("scene", "steps"), mostly_slow(distinct_sessions(), keep=2))
def test_the_commands_print_what_the_manual_shows(
    scene: Scene, steps: tuple[tuple[str, str], ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "200")
    with Terminal(monkeypatch) as terminal:
        scene(terminal)
        for command, shown in steps:
            terminal.replay(command, shown)


def test_a_log_may_have_more_lines_than_are_shown_but_not_fewer() -> None:
    assert is_in_log("listens\nleads\n", "listens\nthe disk is slow\nleads\n")
    assert not is_in_log("listens\nleads\n", "listens\n")


def test_times_may_differ_but_counts_and_lines_may_not() -> None:
    shown = "2 waiting for 1.9s\n"
    assert is_as_shown(shown, "2 waiting for 12ms\n")
    assert not is_as_shown(shown, "3 waiting for 1.9s\n")
    assert not is_as_shown(shown, f"{shown}a warning\n")
