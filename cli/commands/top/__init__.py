"""`lessor top`: a live terminal view of a cluster."""
