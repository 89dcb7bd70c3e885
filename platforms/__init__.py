"""Files, users, processes, threads and clocks, where platforms and runtimes differ. Sockets are in `transport/`."""
