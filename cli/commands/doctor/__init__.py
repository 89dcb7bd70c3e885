"""`lessor doctor`: probe a cluster and diagnose its problems."""
