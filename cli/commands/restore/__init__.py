"""`lessor restore`."""
