"""Guards that use fencing tokens to protect databases, files and HTTP services from a former holder's late writes.

>>> gate = TokenGate()
>>> gate.admit("nightly-report", 7)
>>> gate.admit("nightly-report", 6)
Traceback (most recent call last):
    ...
lessor.fencing.StaleToken: token 6 for 'nightly-report' is stale: the newest one is 7
"""

from .confirm import LeaseValidator, PoisonedFence, TokenNotHeld
from .connections import NoTransaction
from .driver_errors import StaleSnapshot
from .file import FileGate, FileGuard, guarded_write
from .gate import Gate, GuardBusy, StaleToken, TokenGate, resource_of
from .http import TOKEN_HEADER, AsyncFencingMiddleware, FencingMiddleware, Presented, parse_token, token_headers
from .sql import SqlGate, SqlGuard

__all__ = [
    "TOKEN_HEADER",
    "AsyncFencingMiddleware",
    "FencingMiddleware",
    "FileGate",
    "FileGuard",
    "Gate",
    "GuardBusy",
    "LeaseValidator",
    "NoTransaction",
    "PoisonedFence",
    "Presented",
    "SqlGate",
    "SqlGuard",
    "StaleSnapshot",
    "StaleToken",
    "TokenGate",
    "TokenNotHeld",
    "guarded_write",
    "parse_token",
    "resource_of",
    "token_headers",
]
