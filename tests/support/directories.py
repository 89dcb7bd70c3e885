"""Records the contents of a directory, to check that nothing changed them."""

from pathlib import Path


def snapshot_directory(directory: Path) -> dict[Path, tuple[int, int, bytes]]:
    """Return the mtime, mode and contents of everything in a directory."""
    return {
        path: (path.stat().st_mtime_ns, path.stat().st_mode, path.read_bytes() if path.is_file() else b"")
        for path in (directory, *directory.rglob("*"))
        if path.exists()
    }
