"""Code that depends on the interpreter or the process.

- `process.py` handles forks. `process_exit.py` releases the leases at exit, `worker_exit.py` extends that to a pool's
  workers, and `retirement.py` does so for a client that has been garbage collected.
- `stopping.py` stops a process that has lost its lease, with `windows_signals.py` on Windows. `sigterm.py` delays that
  signal until `spread` has handed over its shards.
- `task_ids.py` identifies threads and tasks, and `green.py` waits in a way that suits gevent and eventlet.
- `with_statement.py` has all of the client's inspection of stack frames.
- `engine_log.py` logs for the engine, which a blocked log handler must not stall.
- `keeper.py` starts the subprocess that renews a lease, and `local_node.py` the node of a local directory.
  `interpreter.py` builds their commands.
"""
