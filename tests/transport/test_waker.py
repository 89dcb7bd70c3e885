"""Both waker implementations: ringing wakes a poller, and clearing lets it block again."""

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


def is_readable(waker: Waker, timeout: float = 0) -> bool:
    return bool(select.select([waker], [], [], timeout)[0])


def test_a_waker_is_readable_only_between_ringing_and_clearing(waker: Waker) -> None:
    assert not is_readable(waker)
    waker.wake()
    assert is_readable(waker)
    assert is_readable(waker), "polling does not clear it"
    waker.clear()
    assert not is_readable(waker)


def test_clearing_an_idle_waker_neither_blocks_nor_fails(waker: Waker) -> None:
    waker.clear()
    waker.clear()
    assert not is_readable(waker)


@pytest.mark.slow
def test_many_rings_count_as_one_and_never_block(waker: Waker) -> None:  # P10: nothing grows with them
    for _ in range(100_000):
        waker.wake()
    assert is_readable(waker)
    for _ in range(100_000 // 4096 + 1):
        waker.clear()
    assert not is_readable(waker)


def test_a_ring_from_another_thread_wakes_the_poller(waker: Waker) -> None:
    woken: list[bool] = []
    sleeper = threading.Thread(target=lambda: woken.append(is_readable(waker, timeout=60)))
    sleeper.start()
    assert not woken
    waker.wake()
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
    """An exception raised by a signal handler inside a finalizer would be lost."""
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


def test_ring_after_close_does_not_write_to_a_reused_descriptor(waker: Waker, tmp_path: Path) -> None:
    """The next file that the program opens gets the number of the closed descriptor."""
    waker.close()
    with ExitStack() as files:
        opened = [files.enter_context((tmp_path / str(index)).open("wb", buffering=0)) for index in range(3)]
        waker.wake()
        assert [os.fstat(file.fileno()).st_size for file in opened] == [0, 0, 0]


def test_a_descriptor_is_closed_only_after_the_last_call_that_writes_to_it(waker: Waker) -> None:
    """Another thread may be in the middle of a write with this descriptor number."""
    write_end = [value for value in vars(waker).values() if isinstance(value, int)].pop()
    waker.close()
    os.fstat(write_end)
    number = int(write_end)
    del write_end
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(number)
