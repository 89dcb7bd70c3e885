"""Both kinds of waker: ringing wakes a poller, and clearing lets it sleep."""

import os
import select
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from lessor.transport import waker as module
from lessor.transport.waker import Waker, make_waker

KINDS = [module._Pipe, *([module._EventFd] if hasattr(os, "eventfd") else [])]


@pytest.fixture(params=KINDS)
def waker(request: pytest.FixtureRequest) -> Iterator[Waker]:
    waker: Waker = request.param()
    yield waker
    waker.close()


def rings(waker: Waker, timeout: float = 0) -> bool:
    return bool(select.select([waker], [], [], timeout)[0])


def test_a_waker_is_readable_only_between_ringing_and_clearing(waker: Waker) -> None:
    assert not rings(waker)
    waker.ring()
    assert rings(waker)
    assert rings(waker), "looking does not clear"
    waker.clear()
    assert not rings(waker)


def test_clearing_a_silent_waker_neither_blocks_nor_fails(waker: Waker) -> None:
    waker.clear()
    waker.clear()
    assert not rings(waker)


def test_many_rings_count_as_one_and_never_block(waker: Waker) -> None:  # P10: nothing grows with them
    for _ in range(100_000):
        waker.ring()
    assert rings(waker)
    for _ in range(100_000 // 4096 + 1):
        waker.clear()
    assert not rings(waker)


def test_a_ring_from_another_thread_wakes_the_poller(waker: Waker) -> None:
    woken: list[bool] = []
    sleeper = threading.Thread(target=lambda: woken.append(rings(waker, timeout=60)))
    sleeper.start()
    assert not woken
    waker.ring()
    sleeper.join()
    assert woken == [True]


def test_a_closed_waker_closes_its_descriptors(waker: Waker) -> None:
    other = type(waker)()
    descriptor = other.fileno()
    os.fstat(descriptor)
    other.close()
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(descriptor)


def test_a_descriptor_is_closed_without_python_code(waker: Waker) -> None:
    """An exception that a signal handler raises while something is deleted is lost."""
    called: list[str] = []
    sys.setprofile(lambda frame, event, _: called.append(frame.f_code.co_name) if event == "call" else None)
    waker.close()
    sys.setprofile(None)
    assert called == ["close"]


def test_without_eventfd_a_waker_uses_a_pipe(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "eventfd", raising=False)
    waker = make_waker()
    assert isinstance(waker, module._Pipe)
    waker.close()


@pytest.mark.skipif(not hasattr(os, "eventfd"), reason="there is no eventfd here")
def test_a_waker_uses_eventfd_if_there_is_one() -> None:
    waker = make_waker()
    assert isinstance(waker, module._EventFd)
    waker.close()


def test_a_waker_that_outlives_its_module_is_closed_without_an_error(
    waker: Waker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a program packed by PyInstaller, module globals are gone before the last objects are deleted."""
    number = waker.fileno()
    monkeypatch.setattr(module, "os", None)
    waker.close()
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(number)


def test_a_ring_after_the_end_writes_to_no_other_file(waker: Waker, tmp_path: Path) -> None:
    """The next file that the program opens gets the number of the closed descriptor."""
    waker.close()
    with ExitStack() as files:
        opened = [files.enter_context((tmp_path / str(each)).open("wb", buffering=0)) for each in range(3)]
        waker.ring()
        assert [os.fstat(file.fileno()).st_size for file in opened] == [0, 0, 0]


def test_a_descriptor_is_closed_only_after_the_last_call_that_writes_to_it(waker: Waker) -> None:
    """Another thread may be making such a call, and has told the system the number already."""
    written_to = [each for each in vars(waker).values() if isinstance(each, int)].pop()
    waker.close()
    os.fstat(written_to)
    number = int(written_to)
    del written_to
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(number)
