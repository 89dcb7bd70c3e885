"""CURVE key management and handshake diagnostics."""
