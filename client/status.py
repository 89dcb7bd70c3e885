"""The former location of `ops/status.py`, kept for scripts that import from here."""

from .ops.status import query_status

__all__ = ["ask_status", "query_status"]

ask_status = query_status  # its name in earlier releases
