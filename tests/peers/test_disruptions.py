"""Checks that the test service really restarts or changes the leader after each command."""

from .service import Service, User


def test_each_command_is_followed_by_its_restart_or_election(service: Service, anna: User) -> None:
    state, term = service.state, service.state.header.term
    anna.lock("x")
    assert (service.state is not state) == (service.way == "restarted"), "only what was loaded anew is another state"
    assert (service.state.header.term > term) == (service.way != "plain"), "whoever starts or takes over has a new term"
    assert service.state.held == 1


def test_the_clock_advances_only_on_request(service: Service, anna: User) -> None:
    before = service.state.clock_ms
    for _ in range(10):
        anna.ping()
    assert service.state.clock_ms - before == (20 if service.way == "new leader" else 0)
    service.wait(1.5)
    assert 1500 <= service.state.clock_ms - before <= 1530
