"""This release's version, which `pyproject.toml` repeats. Reading the package's metadata would slow every start."""

__version__ = "0.16.0"
