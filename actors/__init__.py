"""A node's actors, one per role. Each feeds a batch to its core, commits once, and then sends the output."""
