"""Evaluates queries and redacts responses. Nothing here changes a record. See the guide in `lessor.core.state`."""
