"""How the processes of one host find, start and stop the node behind a `local:DIR` endpoint."""
