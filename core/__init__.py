"""The pure core of lessor: all decisions, with no threads, sockets, files, clocks or randomness."""
