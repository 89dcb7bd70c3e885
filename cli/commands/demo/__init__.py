"""`lessor demo`: three servers and four clients, while the leader is killed and comes back."""
