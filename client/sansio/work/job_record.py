"""What a job with `overdue_after` stores about its runs. Releases mix, so this format may only grow.

It is a JSON object, which `lessor register get` shows as it is. Readers ignore keys that they do not know. Times are
in milliseconds, on the wall clock of the host that ran the job.
"""

import json
from dataclasses import asdict, replace
from typing import Any, Final

from ....core.errors import Malformed
from ....core.value import frozen

FORMAT: Final = 1

SEGMENT: Final = ".lessor-job"
"""The name of the register, below that of the job."""

NO_RESULT: Final = "no result"
"""The error of a run whose lease ended before it had recorded an outcome."""

TIME_MS_MAX: Final = 10**14
"""The largest number in a record, which is beyond the year 5000 but can still be formatted as a date."""


@frozen
class JobRun:
    """One run. `took_ms` is None while it lasts, and if it left no result.

    `error` is the exception's class or the exit code, and never a message, which may contain a password.
    """

    holder: str
    token: int
    started_ms: int
    took_ms: int | None = None
    error: str = ""


@frozen
class JobRecord:
    """The latest runs of a job. `failures` counts those since the last success, or since `first_ms`."""

    overdue_after_ms: int
    first_ms: int
    running: JobRun | None = None
    success: JobRun | None = None
    failure: JobRun | None = None
    failures: int = 0

    def begin(self, run: JobRun, overdue_after_ms: int) -> JobRecord:
        return replace(self.abandon(), running=run, overdue_after_ms=overdue_after_ms)

    def end(self, run: JobRun) -> JobRecord:
        if run.error:
            return replace(self, running=None, failure=run, failures=self.failures + 1)
        return replace(self, running=None, success=run, failures=0)

    def abandon(self) -> JobRecord:
        """Count the run that is recorded as running as a failure, because its lease has ended."""
        return self if self.running is None else self.end(replace(self.running, error=NO_RESULT))

    def encode(self) -> bytes:
        return json.dumps({"lessor_job": FORMAT, **asdict(self)}, ensure_ascii=False, separators=(",", ":")).encode()


def to_record_path(job: tuple[str, ...]) -> tuple[str, ...]:
    return (*job, SEGMENT)


def decode_record(data: bytes) -> JobRecord:
    """Decode the contents of the register, which any client with the right could have written, or raise Malformed."""
    try:
        fields = json.loads(data)
    except ValueError, RecursionError:
        fields = None
    if not isinstance(fields, dict) or fields.get("lessor_job") != FORMAT:
        raise Malformed("this is not the record of a job")
    running, success, failure = [_decode_run(fields.get(key)) for key in ("running", "success", "failure")]
    overdue_after_ms, first_ms, failures = [
        _get_number(fields, key) for key in ("overdue_after_ms", "first_ms", "failures")
    ]
    return JobRecord(overdue_after_ms, first_ms, running, success, failure, failures)


def _decode_run(fields: object) -> JobRun | None:
    match fields:
        case None:
            return None
        case {"holder": str(holder), "token": int(token), "error": str(error)} if 0 < token < 2**63:
            assert isinstance(fields, dict)
            took_ms = None if fields.get("took_ms") is None else _get_number(fields, "took_ms")
            return JobRun(holder, token, _get_number(fields, "started_ms"), took_ms, error)
    raise Malformed("this is not the record of a run")


def _get_number(fields: dict[str, Any], key: str) -> int:
    if type(number := fields.get(key)) is not int or not 0 <= number <= TIME_MS_MAX:
        raise Malformed(f"the record of a job has no valid {key}")
    return number
