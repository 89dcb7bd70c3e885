"""`lessor doctor`: looks at a cluster, and concludes what is wrong with it."""
