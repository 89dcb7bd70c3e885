"""The client protocol without I/O: it consumes packets and clock readings, and produces packets."""
