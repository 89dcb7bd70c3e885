"""`lessor lock`: waits for a lease, runs a command under it, and stops the command before the lease ends."""
