"""The former location of `ops/status.py`, kept for scripts that import `query_status` from here."""

from .ops.status import query_status

__all__ = ["query_status"]
