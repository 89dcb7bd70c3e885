"""A node's actors, one per role. Each runs a batch of messages through its core, commits once, and then sends."""
