"""`lessor backup` and the backup file format."""
