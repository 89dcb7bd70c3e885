"""Decides which connections, and how many bytes, the ports of a node accept."""
