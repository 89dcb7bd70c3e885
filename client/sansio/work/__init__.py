"""Decides whether each spread, job and rate limit is doing its work. See docs/internals/decisions/0024-work.md.

- `job_record.py` is the format in which a job records its runs.
- `spreads.py` and `jobs.py` give each spread and job one of the `states.py`, from what `WorkReader` has fetched.
- `reading.py` puts them together with the rate limits.
"""
