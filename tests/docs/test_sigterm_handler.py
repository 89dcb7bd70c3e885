"""The SIGTERM handler that the manual recommends must not make a stopped job look like a success."""

import re
import subprocess
import sys

import pytest

import lessor
from lessor.client.sansio.work.job_record import decode_record, to_record_path

from .manual import manual_text, page_with

JOB = """
import signal, sys, time, lessor
from lessor.client.sync.recipes import job_recorder

job_recorder.TIMEOUT_MS = 60_000  # a stall must not lose the record
signal.signal(signal.SIGTERM, lambda *_: {call})

with lessor.connect(sys.argv[1]) as client:
    @client.singleton("report", ttl=600, overdue_after="1h")
    def report():
        print("started", flush=True)
        while True:
            time.sleep(0.1)

    report()
"""


@pytest.mark.slow
def test_a_hung_job_that_the_handler_stops_is_recorded_as_failed(namespace_url: str) -> None:
    call = re.findall(r"SIGTERM handler that calls `(.+?)`", page_with("SIGTERM handler that calls").text)[0]
    command = [sys.executable, "-c", JOB.format(call=call), namespace_url]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as job:
        try:
            assert job.stdout is not None
            assert job.stdout.readline() == "started\n"
            job.terminate()
            job.wait(120)
        finally:
            job.kill()
    with lessor.connect(namespace_url) as client:
        record = decode_record(client.read_register(to_record_path(("report",))).data)
        assert not client.describe("report")
    assert record.success is None
    assert record.failure is not None
    assert record.failure.error == "exit code 143"


def test_every_handler_in_the_manual_exits_with_143() -> None:
    assert set(re.findall(r"SIGTERM, lambda.*sys\.exit\((.*?)\)", manual_text())) == {"143"}
