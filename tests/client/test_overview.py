"""What an overview counts, and in which queues."""

from lessor.client.overview import Queue, build_overview
from lessor.client.views import LeaseView
from lessor.core.bookkeeping import READY_PATH, make_marker
from lessor.core.wire.resources import Mode, Resource

X, Y = Resource(("x",)), Resource(("y",))


def view(*resources: Resource, token: int = 0, age: float = 1.0) -> LeaseView:
    return LeaseView("", "n", "me", token, not token, 1, 1, False, 30.0, b"", age, 0.0, 0, resources[0].path, resources)


def test_a_waiter_counts_once_and_appears_in_the_queue_of_each_of_its_names() -> None:
    overview = build_overview([view(X, token=1), view(Y, X, age=2.0), view(X, age=5.0)])
    assert (overview.held, overview.waiting) == (1, 2)
    assert overview.queues == (Queue("n", ("x",), 2, 5.0), Queue("n", ("y",), 1, 2.0))


def test_observers_and_bookkeeping_are_left_out() -> None:
    readiness_check, observer = view(Resource(READY_PATH, Mode.READ), token=1), view(Resource(("x",), Mode.OBSERVE))
    overview = build_overview([readiness_check, observer, view(Y, Resource(make_marker("key")))])
    assert (overview.held, overview.waiting) == (0, 1)
    assert [queue.path for queue in overview.queues] == [("y",)]
