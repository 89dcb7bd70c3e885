"""Writes SHA256SUMS for the files in a directory, in the format of `sha256sum`, which macOS lacks."""

import hashlib
import sys
from pathlib import Path

directory = Path(sys.argv[1])
files = sorted(path for path in directory.iterdir() if path.name != "SHA256SUMS")
lines = [f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}\n" for path in files]
(directory / "SHA256SUMS").write_text("".join(lines), encoding="utf-8")
