"""The command of `lessor lock` gets the caller's environment, without what Python has added to it."""

import ctypes
import os
import sys
from types import SimpleNamespace

import pytest

from lessor.platforms import initial_environment

from ..support.tiers import mostly_deep, mostly_slow
from .commands import run_process

pytestmark = pytest.mark.shared_node

LOCALES = [{}, {"LANG": "C"}, {"LC_CTYPE": "C"}, {"LC_CTYPE": ""}, {"LC_CTYPE": "C.UTF-8"}, {"LANG": "xx_XX.missing"}]


@pytest.mark.parametrize("locale", mostly_deep(mostly_slow(LOCALES)), ids=str)
def test_the_command_gets_only_the_variables_of_the_lock(service: str, locale: dict[str, str]) -> None:
    given = {name: os.environ[name] for name in ("PATH", "PYTHONPATH") if name in os.environ} | locale
    result = run_process("lock", "x", "--endpoints", service, "--", "env", env=given)
    received = dict(line.split("=", 1) for line in result.out.splitlines())
    received.pop("__CF_USER_TEXT_ENCODING", None)  # macOS adds it
    for name in ("NAME", "NAMESPACE", "TOKEN"):
        del received[f"LESSOR_LOCK_{name}"]
    assert received == given


@pytest.mark.parametrize(("entry", "expected"), [(b"LC_CTYPE=C", "C"), (b"A=LC_CTYPE=C", None)])
def test_the_answer_of_macos_is_parsed(monkeypatch: pytest.MonkeyPatch, entry: bytes, expected: str | None) -> None:
    data = (3).to_bytes(4, sys.byteorder) + b"/bin/python\0\0\0python\0\0LC_CTYPE=argument\0" + entry + b"\0"

    def sysctl(_name, _length, answer, size, *_):
        ctypes.memmove(answer, data, len(data))
        size.contents.value = len(data)
        return 0

    monkeypatch.setenv("LC_CTYPE", "UTF-8")
    monkeypatch.setattr(initial_environment, "sys", SimpleNamespace(platform="darwin", byteorder=sys.byteorder))
    monkeypatch.setattr(ctypes, "CDLL", lambda _: SimpleNamespace(sysctl=sysctl))
    assert initial_environment.copy_without_coercion().get("LC_CTYPE") == expected
