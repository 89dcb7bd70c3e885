"""CURVE keys, and the diagnosis of failed handshakes."""
