"""`lessor demo`: four clients compete for a lock while the leader of three servers is killed and restarted."""
