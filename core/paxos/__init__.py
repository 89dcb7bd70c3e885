"""Multi-Paxos: the proposer, acceptor and learner, and changes of membership."""
