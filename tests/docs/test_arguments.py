"""Each job has one set of arguments, wherever the manual or a docstring shows it."""

import ast
import inspect
import re
from functools import cache

import pytest

import lessor

from ..frameworks.recipe import DEFAULT_TTL_S
from ..support.project import ROOT, name_of, python_files
from .manual import MANUAL

REQUEST_S = 2
RENDER_S = 10
TASK_S = 40

JOBS = {
    r"(lock|lock(ed)?_transaction)\(.*\('(account|cart|oauth|user)', .*=": {"timeout": REQUEST_S},
    r"(lock|lock(ed)?_transaction)\(.*\('(changed|import|invoice)', .*=": {"timeout": TASK_S},
    r"lock\(\('page', .*=": {"timeout": RENDER_S},
    r"semaphore\('partner-api'": {"timeout": REQUEST_S},
    r"once\((name|.*'webhook')": {"keep": "3d", "timeout": REQUEST_S},
    r"once\((?!.*testrun_uid).*keep=.*replay=": {"keep": "1d", "timeout": REQUEST_S},
    r"once\(.*testrun_uid": {"keep": "1d"},
    r"once\(.*'import-day'": {"keep": "30d", "timeout": TASK_S},
    r"rate_limit\((name|'geocoder'|'llm-)": {"per": "63s"},
    r"rate_limit\(.*'llm-user'": {"per": "1m"},
    r"rate_limit\(\('(api|search|pace)'": {"per": "1m", "timeout": 0},
    r"singleton\(.*every=": {},
    r"lock_any\(.*gpu": {},
}
"""A pattern for the calls of each job, and all the durations that they pass."""

DURATIONS = {"ttl", "timeout", "keep", "per"}
CALL = re.compile(
    r"\b(?:lock|lock_any|once|rate_limit|semaphore|singleton|lock(?:ed)?_transaction)\((?:[^()]|\((?:[^()]|\([^()]*\))*\))*\)"
)


@cache
def shown_calls() -> list[tuple[str, str, dict[str, object]]]:
    """Return the file, the text and the durations of each call that a reader may copy."""
    texts = {page.name: page.text for page in MANUAL if not page.name.startswith("docs/internals/")}
    for path in [ROOT / "src/lessor/__init__.py", *python_files("client", "adapters")]:
        texts[name_of(path)] = "\n".join(path.read_text(encoding="utf-8").split('"""')[1::2])
    calls = []
    for name, text in texts.items():
        for source in CALL.findall(re.sub(r"(?m)^ *\.\.\. ", "", text)):
            try:
                call = ast.parse(source, mode="eval").body
            except SyntaxError:  # prose, such as "lock(…)"
                continue
            assert isinstance(call, ast.Call)
            durations = {word.arg: getattr(word.value, "value", ...) for word in call.keywords if word.arg in DURATIONS}
            calls.append((name, ast.unparse(call), durations))
    return calls


@pytest.mark.parametrize("job", JOBS)
def test_every_copy_of_a_job_has_the_same_durations(job: str) -> None:
    copies = [(name, text, durations) for name, text, durations in shown_calls() if re.match(job, text)]
    assert copies
    assert [f"{name}: {text}" for name, text, durations in copies if durations != JOBS[job]] == []


def test_every_once_and_rate_limit_is_one_of_the_jobs() -> None:
    calls = [text for _, text, durations in shown_calls() if durations.keys() & {"keep", "per"}]
    assert [text for text in calls if not any(re.match(job, text) for job in JOBS)] == []


def test_only_a_task_outwaits_a_killed_holder() -> None:
    for call in (lessor.lock, lessor.once):
        assert REQUEST_S < RENDER_S < inspect.signature(call).parameters["ttl"].default == DEFAULT_TTL_S < TASK_S
