"""Files, users and processes, where Linux, macOS and Windows differ. Sockets and polling are in `transport/`."""
