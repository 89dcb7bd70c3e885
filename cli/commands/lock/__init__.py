"""`lessor lock`: acquires a lease, runs a command under it, and stops the command before the lease expires."""
