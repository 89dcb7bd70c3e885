"""Multi-Paxos: the proposer, acceptor and learner, and membership changes."""
