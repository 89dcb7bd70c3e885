"""CURVE keys, authentication, and the diagnosis of failed handshakes."""
