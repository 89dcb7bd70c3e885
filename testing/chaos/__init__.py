"""`lessor chaos`: clients use a cluster during faults and record everything, and checkers search the records."""
