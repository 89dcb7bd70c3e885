"""Controls which connections a node's ports accept, and how much data each may send."""
