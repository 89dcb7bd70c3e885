"""Health checks, metrics and the watchdog of a node."""
