"""A node's durable storage: its identity, Paxos journal and lease state, in SQLite, PostgreSQL or a key-value store.

A node has three databases. `node.db` holds its identity, and is always in the data directory. The journal and the lease
tables are there too, as `journal.db` and `leases.db`, unless the node has another store. A vote is committed to the
journal before any other node learns of it. The lease tables may lag behind, because the journal replays the rest.

The names of tables, columns and migrations are stored, so none of them may change.

What is stored
--------------

- `directory.py` opens a data directory, with its identity, process lock and roster of peers. Start reading there.
  `store_files.py` tells from its files which backend it uses, and `file_modes.py` keeps them private.
- `journal.py` has the acceptor's promises and votes.
- `lease_tables.py` saves and loads the learner's state. `lease_schema.py` has its columns and migrations, and
  `lease_rows.py` converts between records and rows.
- `event_table.py` keeps the recent events, `event_archive.py` the long history, and `interval_table.py` the holds and
  waits for timelines. All three are in `leases.db`.
- `token_floor.py` remembers the highest fencing token of a user's disposable clusters.

Backends
--------

`database.py` is the interface that the journal and the tables use, and states what every backend must guarantee.
`store_spec.py` parses `--store`, which chooses the backend. `migrations.py` derives the layout that each must have.

- `sqlite.py` is the default. `fork_safety.py` keeps the process from forking in the middle of a call to SQLite.
- `postgresql.py` uses `postgresql_url.py` and `postgresql_types.py`, and shares the SQL in `sql.py` with SQLite.
- `key_value.py` runs on a store that the user provides, and calls it only through `store_connection.py`.

Detecting damage
----------------

- `sidecars.py` finds the files beside an SQLite database.
- `write_ahead_log.py` finds transactions that are missing from the middle of SQLite's log.
- `commit_positions.py` counts the commits to an external database, to notice if that database is rolled back.
- `failures.py` has the errors, each with its file, cause and remedy.

Backup and restore
------------------

- `stopped_node.py` reads a stopped node's state without changing it, through `postgresql_copy.py` for PostgreSQL.
- `new_cluster.py` creates the data directories of a cluster whose nodes all start from one state, and `parts.py` reads
  and checks one such directory.
- `installation.py` checks that restored files suit a node, and `replacement.py` swaps them in so that a kill at any
  point is safe.
"""
