"""The replicated state machine: applies log entries to sessions, claims and the other records."""
