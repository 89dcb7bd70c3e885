"""Code that only tools use, such as the CLI and the dashboard: node status, backups, diagnosis and output formats."""
