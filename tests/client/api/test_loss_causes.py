"""The engine passes the process's CPU time on, so that a loss can name its cause."""

import pytest

import lessor
from lessor.client import clock

from .test_conformance import api, call, scenario  # noqa: F401 - `api` is a fixture

# ruff: noqa: F811 - tests take the imported fixture as an argument

TTL = 600


@pytest.mark.parametrize(("cpu_share", "cause"), [(0, "this process was paused"), (1, "kept the GIL")])
@scenario
async def test_a_stall_past_the_deadline_names_its_cause(api, monkeypatch, cpu_share, cause):
    skipped_ns = 0

    def skip_time(on_done, **_):
        nonlocal skipped_ns
        skipped_ns = 2 * TTL * 10**9
        on_done(None)

    def stall(lease):
        return lease._connection.request(skip_time)  # in the engine, so that it sees all the clocks jump at once

    for name, share in (("_read_ns", 1), ("_read_awake_ns", 1), ("_read_cpu_ns", cpu_share)):
        read = getattr(clock, name)
        monkeypatch.setattr(clock, name, lambda read=read, share=share: read() + share * skipped_ns)
    with pytest.raises(lessor.LeaseLost, match=cause) as caught:
        await api.inside(api.client.lock("x", ttl=TTL), stall)
    assert caught.value.loss is lessor.Loss.EXPIRED
