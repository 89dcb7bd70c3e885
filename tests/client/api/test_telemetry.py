"""The spans and metrics that OpenTelemetry's SDK receives."""

import asyncio
import subprocess
import sys
import threading
from functools import partial
from types import SimpleNamespace

import pytest

import lessor
from lessor.client.shared import telemetry

from ...support.missed_notices import miss_notices
from ...support.nodes import running_node
from ...support.waiting import until


@pytest.fixture(autouse=True)
def _environment(node, client, monkeypatch):
    monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints)
    monkeypatch.setenv("LESSOR_NAMESPACE", client.namespace)
    monkeypatch.setattr("lessor.client.shared.settings.location._configured", None)
    monkeypatch.setattr("lessor.client.shared.client_ref._pool", {})


@pytest.fixture
def otel(monkeypatch):
    pytest.importorskip("opentelemetry.sdk")
    from opentelemetry.sdk.metrics import MeterProvider
    from opentelemetry.sdk.metrics.export import InMemoryMetricReader
    from opentelemetry.sdk.trace import SpanProcessor, TracerProvider

    spans, processor, reader = [], SpanProcessor(), InMemoryMetricReader()
    processor.on_end = spans.append
    traces, meters = TracerProvider(shutdown_on_exit=False), MeterProvider([reader], shutdown_on_exit=False)
    traces.add_span_processor(processor)
    monkeypatch.setattr("opentelemetry.trace.get_tracer", traces.get_tracer)
    monkeypatch.setattr("opentelemetry.metrics.get_meter", meters.get_meter)
    monkeypatch.setattr(telemetry, "_get_instruments", telemetry.Instruments)
    monkeypatch.setattr(telemetry, "instruments", None)
    lessor.configure(telemetry=True)
    return SimpleNamespace(spans=spans, processor=processor, reader=reader, tracer=traces.get_tracer("test"))


def outcomes(otel):
    return [span.attributes["lessor.outcome"] for span in otel.spans]


def test_waits_and_holds_are_children_of_the_current_span(otel):
    async def main():
        async with lessor.aio.lock(("account", 42)), lessor.aio.try_lock(("account", 42)):
            pass

    with otel.tracer.start_as_current_span("request") as parent:
        with lessor.lock(("account", 42)) as lease, lessor.try_lock(("account", 42)):
            pass
        asyncio.run(main())
        assert outcomes(otel) == ["granted", "taken", "released"] * 2
        assert [span.name for span in otel.spans] == ["lessor.wait", "lessor.wait", "lessor.hold"] * 2
        assert {span.parent.span_id for span in otel.spans} == {parent.context.span_id}
        assert {(span.attributes["lessor.name"], span.status.is_ok) for span in otel.spans} == {("account/42", True)}
        assert otel.spans[2].attributes["lessor.token"] == lease.token


@pytest.mark.parametrize("guard", [lessor.lock, partial(lessor.once, keep="1h")], ids=["lock", "once"])
def test_a_loss_that_only_the_release_reveals_counts_once(otel, client, monkeypatch, guard):
    miss_notices(monkeypatch)
    with pytest.raises(lessor.LeaseLost):
        guard("x")(lambda: client.break_lease(client.describe("x")[0].token, "stuck"))()
    assert outcomes(otel) == ["granted", "lost"]


def test_a_loss_counts_once_and_no_label_has_an_id(otel, client):
    lease = lessor.default_client().acquire("account-42")
    client.release(lease.token)
    until(lambda: "lost" in outcomes(otel), "the loss is reported")
    lease.release()
    assert [span.status.is_ok for span in otel.spans] == [True, False]
    scopes = otel.reader.get_metrics_data().resource_metrics[0].scope_metrics
    metrics = {
        each.name: each.data.data_points for scope in scopes if scope.scope.name == "lessor" for each in scope.metrics
    }
    assert {name: [point.attributes for point in points] for name, points in metrics.items()} == {
        "lessor.wait.duration": [{"lessor.outcome": "granted"}],
        "lessor.hold.duration": [{"lessor.outcome": "lost"}],
        "lessor.lease.losses": [{"lessor.loss": lease.loss.name.lower()}],
    }
    assert metrics["lessor.lease.losses"][0].value == 1


def test_a_handover_is_no_loss(otel, client):
    sent = lessor.default_client().acquire("x", ttl=600, detached=True, auto_renew=False)
    taken = client.resume(sent.ticket())
    with pytest.raises(lessor.LeaseLost):
        sent.renew()
    taken.release()
    assert outcomes(otel) == ["granted", "released"]


def test_a_span_does_not_reveal_the_secret(otel, monkeypatch):
    secret = "6c1f0b7e52d94a38a7c3e9015bd8f264"
    monkeypatch.setenv("LESSOR_SECRET", secret)
    with pytest.raises(lessor.KeyRefused), lessor.lock("x"):
        pass
    assert otel.spans
    assert not any(secret in span.to_json() for span in otel.spans)


@pytest.mark.slow
def test_waits_that_fail_say_why(otel):
    async def main():
        async with lessor.aio.lock("x"):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(lessor.aio.default_client().acquire("x"), 0.05)

    asyncio.run(main())
    with running_node() as stopped:
        unreachable = lessor.connect(stopped.endpoints, request_timeout=0.1)
    with unreachable, pytest.raises(lessor.Unavailable):
        unreachable.try_acquire("x")
    assert outcomes(otel) == ["granted", "cancelled", "released", "unavailable"]


def test_a_blocked_exporter_does_not_stall_renewals(otel, client):
    first, second = client.acquire("x"), client.acquire("y")
    blocked, resume = threading.Event(), threading.Event()
    otel.processor.on_end = lambda _: (blocked.set(), resume.wait())
    try:
        first.release(wait=False)
        assert blocked.wait(60)
        second.renew()
    finally:
        resume.set()


@pytest.mark.slow
@pytest.mark.parametrize("method", ["on_start", "on_end"])
def test_a_broken_processor_does_not_fail_a_lock(otel, client, method):
    setattr(otel.processor, method, lambda *_, **__: 1 / 0)
    with lessor.lock("x") as lease:
        assert lease.held
    assert client.leases() == []


def test_it_can_be_turned_off(otel):
    lessor.configure()
    with lessor.lock("x"):
        pass
    assert otel.spans == []


@pytest.mark.slow
def test_only_telemetry_needs_the_extra():
    program = """
import sys, lessor
with lessor.lock("x"):
    assert "opentelemetry" not in sys.modules
sys.modules["opentelemetry"] = None
lessor.configure(telemetry=True)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert "BadRequest: telemetry requires the opentelemetry extra" in done.stderr
