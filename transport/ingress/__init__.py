"""Limits on the connections and bytes that the ports of a node accept."""
