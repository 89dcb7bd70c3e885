"""Code that depends on the interpreter or the process: forks, exit, green threads, subprocesses and stack frames."""
