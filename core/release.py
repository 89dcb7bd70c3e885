"""This release's version, which `pyproject.toml` repeats. Reading the package's metadata would slow every start."""

VERSION = "0.5.0"
