"""A node's durable storage: its identity, its Paxos journal and its lease state, in SQLite or PostgreSQL."""
