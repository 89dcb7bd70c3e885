"""A node's health checks, metrics and watchdog."""
