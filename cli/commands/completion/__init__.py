"""`lessor completion` and its script generators."""
