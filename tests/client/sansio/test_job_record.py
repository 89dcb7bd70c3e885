"""The format in which a job records its runs."""

import json
from dataclasses import replace

import pytest

from lessor.client.sansio.work.job_record import NO_RESULT, TIME_MS_MAX, JobRecord, JobRun, decode_record
from lessor.core.errors import Malformed

RUN = JobRun("wéb-1", 7, 1000)
SUCCESS = replace(RUN, took_ms=5)
RECORD = JobRecord(60_000, 1000, RUN, SUCCESS, replace(SUCCESS, error="KeyError"), 2)


def change(**fields):
    return json.dumps(json.loads(RECORD.encode()) | fields).encode()


def test_a_record_survives_encoding_and_added_keys():
    assert decode_record(RECORD.encode()) == decode_record(change(added=1)) == RECORD


def test_failures_are_counted_since_the_last_success():
    record = RECORD.begin(replace(RUN, token=8), 90_000)
    assert (record.failures, record.failure.error, record.success) == (3, NO_RESULT, SUCCESS)
    assert record.end(SUCCESS) == replace(record, running=None, failures=0, overdue_after_ms=90_000)


@pytest.mark.parametrize(
    "fields",
    [{"lessor_job": 0}, {"failures": -1}, {"failures": True}, {"first_ms": TIME_MS_MAX + 1}, {"running": {"token": 1}}],
)
def test_an_invalid_field_is_malformed(fields):
    with pytest.raises(Malformed):
        decode_record(change(**fields))


@pytest.mark.parametrize("data", [b"", b"\xff", b"[]", b"[" * 60_000], ids=["empty", "binary", "list", "nested"])
def test_other_contents_are_malformed(data):
    with pytest.raises(Malformed):
        decode_record(data)
