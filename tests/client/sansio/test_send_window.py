"""A client slows down its new work when the leader says so, and for no other reason."""

from lessor.client.sansio import send_window
from lessor.client.sansio.calls import Call, ignore_result
from lessor.client.sansio.send_window import BURST_MEMORY_MS, WINDOW, SendWindow
from lessor.client.sansio.timers import Timers
from lessor.core.wire.commands import Claim, Describe, Release
from lessor.core.wire.requests import Busy

from ...support.fake_service import World
from ...support.operations import CLAIM, RENEW


def refuse(window, call):
    window.slow_down(call.number, 50)
    assert window.defer(call)


def send_burst(window, count):
    """Answer each round of a burst at once, and return the sizes of the rounds."""
    for _ in range(count):
        window.add(Call(CLAIM, ignore_result))
    rounds = []
    while calls := list(window.in_flight.values()):
        rounds.append(len(calls))
        for call in calls:
            window.remove(call)
        window.due.clear()
        window.fill()
    return rounds


def test_a_burst_starts_small_and_doubles_with_each_round_trip():
    timers = Timers()
    window = SendWindow(timers)
    assert send_burst(window, 3_000) == [128, 256, 512, 1_024, 1_024, 56]
    timers.now_ms += BURST_MEMORY_MS - 1
    assert send_burst(window, 1_000) == [1_000]
    timers.now_ms += BURST_MEMORY_MS
    assert send_burst(window, 300) == [128, 172]


def test_refused_work_pauses_and_then_resumes_in_order(monkeypatch):  # P7
    monkeypatch.setattr(send_window, "BURST_START", WINDOW)
    timers = Timers()
    window = SendWindow(timers)

    def send(*operations):
        for operation in operations:
            window.add(Call(operation, ignore_result))
        window.fill()
        return list(window.take_due().values())

    claims = send(*[CLAIM] * 100)
    for call in claims[4:]:
        refuse(window, call)
    for call in claims[:4]:
        window.remove(call)
    assert [call.operation for call in send(CLAIM, RENEW, Release(1))] == [RENEW, Release(1)]
    assert timers.wake_ms == 50
    timers.now_ms, rounds = 50, []
    while calls := send():
        rounds.append([call.number for call in calls])
        for call in calls:
            window.remove(call)
    assert [number for numbers in rounds for number in numbers] == [*range(5, 101), 103]
    assert len(send(*[CLAIM] * 256)) == 256, "it has caught up, so it is back at full speed"


def test_a_claim_that_is_about_to_time_out_yields_to_one_that_is_not():
    timers = Timers()
    window = SendWindow(timers)
    refused, old, young = calls = [Call(CLAIM, ignore_result, useful_until_ms=ms) for ms in (0, 2_000, 3_900)]
    window.add(refused)
    refuse(window, refused)
    for call in calls[1:]:
        call.give_up = lambda call=call: window.remove(call)
        window.add(call)
    timers.now_ms = 1_900
    window.remove(refused)
    window.fill()
    assert list(window.take_due().values()) == [young]
    assert not window.remove(old)


def test_a_claim_does_not_yield_to_a_query():
    timers = Timers()
    window = SendWindow(timers)
    window.add(refused := Call(CLAIM, ignore_result))
    refuse(window, refused)
    window.add(old := Call(CLAIM, ignore_result, useful_until_ms=2_000, give_up=lambda: window.remove(old)))
    window.add(Call(Describe("default", ("x",)), ignore_result))
    timers.now_ms = 1_900
    window.remove(refused)
    window.fill()
    assert list(window.take_due().values()) == [old]


def test_requests_that_the_leader_has_yet_to_read_do_not_count_as_accepted():
    """Otherwise they would be replaced as they time out, and the queue in the leader's socket would never drain."""
    timers = Timers()
    window = SendWindow(timers)
    calls = [Call(CLAIM, ignore_result) for _ in range(200)]
    for call in calls:
        window.add(call)
    window.take_due()
    refuse(window, calls[10])
    timers.now_ms = 50
    for call in calls[:10] + calls[11:50]:
        window.remove(call)
    window.fill()
    assert not window.take_due()


def test_a_client_is_back_at_full_speed_within_a_dozen_round_trips():
    timers = Timers()
    window = SendWindow(timers)
    calls = [Call(CLAIM, ignore_result) for _ in range(10_000)]
    for call in calls:
        window.add(call)
    window.due.clear()
    for call in calls[40:WINDOW]:
        refuse(window, call)
    timers.now_ms, sent, sizes = 50, calls[:40], []
    for _ in range(12):
        for call in sent:
            window.remove(call)
        window.fill()
        sent = list(window.due)
        window.due.clear()
        sizes.append(len(sent))
    assert sizes[0] < 50, "a leader that stays busy has little to refuse"
    assert sizes[-1] == WINDOW


def test_a_refusal_slows_a_client_down_even_if_its_caller_has_given_up():
    """Once the leader lags by more than their timeout, all refusals are of that kind."""
    world = World()
    client = world.client()
    world.finish(client.acquire("first"))
    world.service.reply = lambda _, request: Busy(request.number, 50) if type(request.operation) is Claim else None
    client.abandon(client.acquire("second"))
    world.run(5)
    assert not client.acquire("third").acquire.call.number


def test_callers_that_give_up_do_not_raise_the_limit():
    window = SendWindow(timers := Timers())
    refused, *abandoned = calls = [Call(CLAIM, ignore_result) for _ in range(10)]
    for call in calls:
        window.add(call)
    window.take_due()
    refuse(window, refused)
    for call in abandoned:
        call.abandoned = True
        window.remove(call)
        window.add(Call(CLAIM, ignore_result))
    timers.now_ms = 50
    window.fill()
    assert list(window.take_due().values()) == [refused]


def test_silence_does_not_slow_a_client_down():
    timers = Timers()
    window = SendWindow(timers)
    send_burst(window, WINDOW)
    for timers.now_ms in range(0, 5_000, 10):
        window.add(call := Call(CLAIM, ignore_result))
        window.fill()
        assert list(window.take_due().values()) == [call]


def test_a_request_that_is_refused_for_its_own_reasons_does_not_hold_up_the_others():
    world = World()
    client = world.client()
    world.finish(client.acquire("first"))
    world.service.reply = lambda _, request: Busy(request.number, 50)
    scans = [client.call(Describe("default", ("x",))) for _ in range(3)]
    claim = client.acquire("second")
    world.run(10)
    world.service.reply = lambda _, request: Busy(request.number) if type(request.operation) is Describe else None
    world.finish(claim, within_ms=1_000)
    assert not any(scan.done for scan in scans)
