"""`lessor bench` and its worker process."""
