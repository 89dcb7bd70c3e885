"""Probes a cluster and diagnoses its problems, for `lessor doctor` and the dashboard."""
