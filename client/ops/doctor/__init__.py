"""Probes a cluster and diagnoses its problems, for `lessor doctor` and the dashboard.

`probe.py` does all the I/O, and returns the values in `model.py`. `findings.py` passes those to the checks, which are
pure functions in `addresses.py`, `connectivity.py`, `consensus.py`, `hosts.py`, `names.py`, `quotas.py` and `work.py`.
"""
