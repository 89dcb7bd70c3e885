"""A node's durable storage: its identity, Paxos journal and lease state, in SQLite, PostgreSQL or a key-value store."""
