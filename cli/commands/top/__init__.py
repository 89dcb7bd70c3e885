"""`lessor top`: looks at a cluster again and again, and shows it on a terminal."""
