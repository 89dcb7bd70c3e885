"""`lessor demo`: a three-node cluster on this machine, with a leader crash or, with --web, with the dashboard."""
