"""The record is that of the last release, a break needs its upgrade step, and a release replaces both."""

import pickle
import shutil

import pytest

import lessor
from lessor.core.release import __version__

from ..docs.manual import PAGES, Example
from . import __main__ as recorder
from . import breaks, errors, examples, names, test_errors, test_examples, test_names
from .breaks import Break

CHANGELOG = """# Changelog

## Unreleased

### Upgrading

Read this first.

1. **Pass `ttl` by
   keyword.** Search for it.
2. Pass `--color` instead.

### Changed

- Tables are wider.

## 1.0.0 (2027-01-01)

### Upgrading

- Copy the rules again.
"""


def list_labels():
    yield from names.read_record()
    yield from (f"example {block.line}" for block in examples.read_record() if block.language == "python")
    yield from (f"command line {line}" for line in examples.read_command_lines())
    yield from (f"pickled error {name}" for name in errors.read_record())


def test_the_last_release_is_recorded():
    recorded = {examples.find_record().stem, errors.find_record().stem}
    assert recorded == {__version__}, "run `python -m tests.released`; see docs/internals/releasing.md"


def test_every_break_names_its_upgrade_step():
    assert breaks.list_unknown_steps(PAGES["CHANGELOG.md"].text) == []


def test_every_break_matches_something_of_the_last_release():
    assert breaks.list_unused_patterns(list_labels()) == []


@pytest.fixture
def list_break(monkeypatch):
    return lambda *labels, step="": monkeypatch.setattr(breaks, "LISTED", [Break(step, list(labels))])


@pytest.mark.parametrize("step", ["Pass `ttl` by keyword", "Pass `--color`"])
def test_a_step_is_the_beginning_of_an_item(step, list_break):
    list_break(step=step)
    assert breaks.list_unknown_steps(CHANGELOG) == []
    assert breaks.list_unknown_steps(CHANGELOG.replace("Unreleased", "1.1.0 (2027-02-01)")) == [step]


@pytest.mark.parametrize("step", ["", "Pass", "Search for it", "Read this", "Tables are wider", "Copy the rules"])
def test_other_text_of_the_changelog_is_no_step(step, list_break):
    list_break(step=step)
    assert breaks.list_unknown_steps(CHANGELOG) == [step]


def test_a_pattern_must_match_a_whole_label(list_break):
    used = [r"name lessor\.lock", r"example \d+", "command line lessor .*", "pickled error .*Lost"]
    list_break(*used, "name lessor", "example 0")
    assert breaks.list_unused_patterns(list_labels()) == ["name lessor", "example 0"]


@pytest.fixture(params=["name", "example", "command line", "pickled error"])
def case(request, monkeypatch, tmp_path):
    """A label, and a function that runs the real test on a record in which that thing either works or is broken."""

    def check_name(works):
        monkeypatch.setattr(names, "read_record", lambda: {"name x"})
        test_names.test_no_released_name_is_gone(("name",), lambda: ["name x"] if works else [])

    def check_example(works):
        program = Example("page", "", 7, "python", f"print({works})")
        output = Example("page", "", 11, "output", "True\n")
        test_examples.test_the_python_examples_run_and_release_their_locks([program, output], tmp_path, monkeypatch)

    def check_command_line(works):
        monkeypatch.setattr(examples, "read_command_lines", lambda: ["lessor ls" if works else "lessor ls --gone"])
        test_examples.test_the_command_lines_are_still_valid(monkeypatch)

    def check_pickled_error(works):
        data = pickle.dumps(lessor.BadRequest("text")) if works else b"clessor\ngone\n."
        monkeypatch.setattr(errors, "read_record", lambda: {"lessor.BadRequest": data})
        test_errors.test_the_errors_of_the_last_release_load()

    checks = {
        "name": check_name,
        "example": check_example,
        "command line": check_command_line,
        "pickled error": check_pickled_error,
    }
    return f"{request.param} .+", checks[request.param]


@pytest.mark.slow
def test_only_what_is_listed_may_fail_and_it_must(case, list_break):
    pattern, check = case
    list_break()
    check(works=True)
    with pytest.raises((Exception, SystemExit), match=r"breaks\.toml"):
        check(works=False)

    list_break(pattern)
    check(works=False)
    with pytest.raises(AssertionError, match="must not match"):
        check(works=True)


@pytest.fixture
def copy(tmp_path, monkeypatch):
    """A copy of the record, with one break and a name that is gone. The recorder uses it instead of the real one."""
    folder = shutil.copytree(names.RECORD.parent, tmp_path / "released")
    for module, name in [(names, "RECORD"), (breaks, "RECORD"), (examples, "FOLDER"), (errors, "FOLDER")]:
        monkeypatch.setattr(module, name, folder / getattr(module, name).name)
    with names.RECORD.open("a") as lines, breaks.RECORD.open("a") as listed:
        lines.write("name gone\n")
        listed.write('\n[[break]]\nstep = "Stop using it"\nlabels = ["name gone"]\n')
    return folder


@pytest.mark.parametrize(
    ("version", "works", "advice"),
    [(errors.find_record().stem, True, "set the new version"), ("99.0.0", False, "breaks.toml")],
)
def test_recording_cannot_hide_a_break(version, works, advice, copy, monkeypatch):
    monkeypatch.setattr(recorder, "__version__", version)
    monkeypatch.setattr(recorder, "keeps_the_last_release_working", lambda: works)
    with pytest.raises(SystemExit, match=advice):
        recorder.main()
    assert "name gone" in names.read_record()
    assert breaks.read_record()[-1] == Break("Stop using it", ["name gone"])


@pytest.mark.slow
def test_a_release_replaces_the_record(copy, monkeypatch):
    monkeypatch.setattr(recorder, "__version__", "99.0.0")
    monkeypatch.setattr(recorder, "keeps_the_last_release_working", lambda: True)
    recorder.main()
    assert examples.find_record() == copy / "examples" / "99.0.0.txt"
    assert errors.find_record() == copy / "errors" / "99.0.0.bin"
    assert {"name lessor.lock", "name gone"} & names.read_record() == {"name lessor.lock"}
    assert breaks.read_record() == []
    assert breaks.RECORD.read_text().startswith("# ")
