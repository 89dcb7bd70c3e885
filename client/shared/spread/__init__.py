"""What both APIs need to run `spread`. Its decisions are in `sansio/spread/`.

- `spread_options.py` validates the arguments, and each list of shards.
- `shard_list.py` calls the function that lists the shards, and keeps the last valid list if that fails.
- `failure_log.py` logs a traceback for each distinct failure, and counts its repetitions.
- `databases.py` gives a thread its own Flask-SQLAlchemy sessions, and closes its Django connections.
- `spread_host.py` passes events to the replica, and carries out its decisions. Each API's runner extends it with the
  threads or tasks that run the handlers.
"""
