"""`lessor demo`: four clients compete for a lock while a three-node cluster's leader is killed and restarted."""
