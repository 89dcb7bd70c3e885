"""Decides whether each spread, job and rate limit is doing its work. See docs/internals/decisions/0024-work.md.

- `job_record.py` is the format in which a job records its runs.
"""
