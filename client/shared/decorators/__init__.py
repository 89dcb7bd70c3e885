"""What lessor's decorators share. Start with `prepare_decorator`.

- `functions.py` validates a function that is being decorated, and what it returns.
- `name_function.py` computes a lock's name from a call's arguments. `forwarding.py` finds out which of those another
  decorator passes on unchanged.
- `generators.py` wraps a generator function.
- `registries.py` finds a decorator that comes too late, after a framework has registered its function.
"""
