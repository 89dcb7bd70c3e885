"""Tells a `multiprocessing` worker which leases its parent held as it started the worker.

The worker, or its fork server, runs the top level of the script again before it gets anything else from its parent. So
the tokens travel in the environment. They prove nothing by themselves: the service says whether they are held.
"""

import os
from typing import Any, Final

from ..runtime.process_exit import list_clients
from .settings.inheritance import bequests, is_starting

_VARIABLE: Final = "_LESSOR_PARENT_TOKENS"

_TOKENS_MAX: Final = 100
"""For each client. A lock at the top level is among its oldest."""

tokens: Final = os.environ[_VARIABLE].split() if _VARIABLE in os.environ and is_starting() else []


class _Bequest:
    def __reduce__(self) -> tuple[Any, ...]:
        if held := [str(token) for client in list_clients() for token in client.list_tokens()[:_TOKENS_MAX]]:
            os.environ[_VARIABLE] = " ".join([*tokens, *held][: 10 * _TOKENS_MAX])
        return tuple, ()


bequests.append(_Bequest())
