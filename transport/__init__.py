"""CBOR over ZeroMQ: packet encoding, sockets for nodes and clients, and the event feed."""
