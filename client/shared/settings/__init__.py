"""Where a client's locks are, and its other options.

- `location.py` decides which of an argument, `lessor.configure` and the environment wins. Start there.
- `configuration.py` is `lessor.configure`, and `inheritance.py` passes its result and the environment on to the workers
  of `multiprocessing`.
- `client_config.py` validates the options of a client, and `credentials.py` loads its key.
"""
