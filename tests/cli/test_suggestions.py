"""Only a plausible typo gets a suggestion, because users follow it."""

import pytest

from lessor.cli import exit_codes
from lessor.cli.suggestions import did_you_mean, suggest_option

from ..support.tiers import mostly_deep, mostly_slow
from .commands import Run
from .parsers import COMMANDS, PARSERS


def list_flags(command: str) -> list[str]:
    return [f"--{name}" for name in PARSERS[command].option_names()]


def list_typos(name: str) -> set[str]:
    """Drop, double, replace and swap each letter."""
    splits = [(name[:index], name[index], name[index + 1 :]) for index in range(len(name))]
    typos = {start + typed + end for start, letter, end in splits for typed in ("", 2 * letter, "z")}
    return (typos | {start + end[:1] + letter + end[1:] for start, letter, end in splits}) - {name}


@pytest.mark.parametrize("command", ["lock", "hold"])
def test_a_reason_is_pointed_to_the_holder(command: str, run: Run) -> None:
    result = run(command, "deploy", "--reason", "v2")
    assert result.code == exit_codes.USAGE
    assert "`--holder TEXT`" in result.err
    assert "--read" not in result.err


def test_a_command_that_takes_no_lease_is_not_told_to_label_one(run: Run) -> None:
    assert "--holder" not in run("ls", "--reason", "v2").err


@pytest.mark.parametrize(
    "guess", ["--reason", "--rate", "--retry", "--read-timeout", "--no-reads", "--name", "--lease"]
)
def test_another_word_is_no_typo(guess: str) -> None:
    assert suggest_option(guess, list_flags("lock")) == ""


def test_an_opposite_or_a_destructive_command_is_no_typo() -> None:
    assert suggest_option("--min-hold", ["--max-hold"]) == ""
    assert did_you_mean("restart", COMMANDS) == did_you_mean("rename", ["remove", "replace"]) == ""


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("--TTL", "`--ttl`"),
        ("-ttl", "`--ttl`"),
        ("--max_hold", "`--max-hold`"),
        ("--time", "`--timeout`"),
        ("--overdue", "`--overdue-after`"),
        ("--exit-code", "`--conflict-exit-code`"),
        ("--key-file", "`--key`"),
        ("--reqest-timout", "`--request-timeout`"),
        ("--hold", "`--holder` or `--max-hold` or `--min-hold`"),
    ],
)
def test_another_spelling_gets_its_suggestion(typed: str, meant: str) -> None:
    assert suggest_option(typed, list_flags("lock")) == f"; did you mean {meant}?"


@pytest.mark.parametrize("command", mostly_deep(mostly_slow(COMMANDS), keep=24))
def test_every_typo_gets_its_suggestion(command: str) -> None:
    for names in (PARSERS[command].option_names(), set(PARSERS[command].commands)):
        for name in names:
            assert [typo for typo in list_typos(name) - names if f"`{name}`" not in did_you_mean(typo, names)] == []
