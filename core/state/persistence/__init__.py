"""Converts between a running state and its saved records. The files themselves are the job of `lessor.storage`.

- `saving.py` hands the changed records to storage.
- `snapshot_reader.py` decodes a snapshot into records.
- `loading.py` rebuilds the tables and their indexes from records, which `record_checks.py` validates.
"""
