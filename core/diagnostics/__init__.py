"""Derives the health of a node and of a cluster from what they report."""
