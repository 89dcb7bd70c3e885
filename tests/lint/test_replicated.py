"""Nothing that decides the effect of a log entry changes without a state version (P1)."""

from pathlib import Path

import pytest

from lessor.core.wire import versions

from ..support.project import PACKAGES, name_of, python_files
from .replicated import (
    FOR_RESPONSES,
    collect_values,
    find_applying_modules,
    list_constants,
    list_replicated_limits,
    source_of,
    tunable_limit_problems,
)

PINS = Path(__file__).with_name("replicated_values.txt")

CHANGED = """
Every release must apply a log in the same way. With another value, replicas could diverge during a rolling upgrade, and
a node could replay its journal to another state. Restore the value. To change the rule, add a second constant and a
state version that switches to it; see "Versions" in docs/internals/protocol.md."""


def read_pins() -> dict[str, tuple[int, str]]:
    """Return the state version and the value of each name."""
    pins, version = {}, 0
    for line in PINS.read_text(encoding="utf-8").splitlines():
        if line.startswith("[version "):
            version = int(line.removeprefix("[version ").removesuffix("]"))
            assert version <= versions.LATEST
        elif line and not line.startswith("#"):
            name, value = line.split(" = ", 1)
            assert name not in pins, f"{name} is pinned twice.{CHANGED}"
            pins[name] = version, value
    return pins


def test_every_state_version_keeps_its_values() -> None:
    values = collect_values()
    changes = [
        f"{name} is {values.get(name, 'gone')}, but it has been {pinned} since state version {version} or earlier."
        for name, (version, pinned) in read_pins().items()
        if values.get(name) != pinned
    ]
    if changes:
        pytest.fail("\n".join(changes) + CHANGED, pytrace=False)


def test_every_replicated_value_is_pinned() -> None:
    pins = read_pins()
    if lines := [f"{name} = {value}" for name, value in collect_values().items() if name not in pins]:
        advice = (
            f"The code that applies entries has new constants. Add these lines to {name_of(PINS)}, under the state "
            "version that introduces them. If one cannot affect the state, add it to NOT_PINNED instead."
        )
        pytest.fail("\n".join([advice, *lines]), pytrace=False)


def test_the_code_that_applies_entries_uses_only_replicated_limits() -> None:
    modules, replicated, problems = find_applying_modules(), set(list_replicated_limits()), []
    assert {"permissions", "state.tables.claims", "state.history.events", "wire.codec", *FOR_RESPONSES} <= set(modules)
    for module in modules:
        allowed = replicated | set(FOR_RESPONSES.get(module, "").split())
        problems += tunable_limit_problems(f"core/{module.replace('.', '/')}.py", source_of(module), allowed)
    advice = (
        "Nodes may differ in a tunable limit, so replicas could diverge. Move it to core/replicated_limits.py or, if "
        "only queries use it, add it to FOR_RESPONSES."
    )
    assert not problems, "\n".join([advice, *map(str, problems)])


def test_a_replicated_limit_is_defined_once_and_read_through_limits() -> None:
    """A test that lowers a limit would otherwise change only one of its copies."""
    assert not set(list_constants(source_of("limits"))) & set(list_replicated_limits())
    users = [name_of(path) for path in python_files(*PACKAGES) if b"replicated_limits" in path.read_bytes()]
    assert users == ["core/limits.py"]


@pytest.mark.parametrize(
    ("source", "is_reported"),
    [
        ("from .. import limits\nx = limits.CLAIMS_MAX + self.limits.SIZE", False),
        ("x = limits.SAVE_EVERY_MS", True),
        ("x = getattr(limits, 'SAVE_EVERY_MS')", True),
        ("from ..limits import SAVE_EVERY_MS", True),
        ("from .. import limits as bounds", True),
    ],
)
def test_the_use_of_a_tunable_limit_is_reported(source: str, *, is_reported: bool) -> None:
    assert bool(tunable_limit_problems("core/x.py", source, {"CLAIMS_MAX"})) == is_reported
