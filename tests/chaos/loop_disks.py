"""Small separate disks for the nodes of a chaos run: files with a file system, which can hang or be full."""

import os
import subprocess
from pathlib import Path

from .compose import run

SIZE_BYTES = 256 << 20
OWNER = "10001:10001"  # the user of the image
THAW_S = 20
"""A hanging disk recovers after this time, even if the test that froze it was killed."""


class LoopDisks:
    """A loop device for each node; Docker mounts it as the node's volume."""

    def __init__(self, directory: Path, nodes: list[int]) -> None:
        """Create the disks; needs root."""
        self.device_of: dict[int, str] = {}
        self._guards: dict[int, subprocess.Popen[bytes]] = {}
        for node in nodes:
            image = directory / f"disk{node}.img"
            with image.open("wb") as file:
                file.truncate(SIZE_BYTES)
            run(["mkfs.ext4", "-q", "-m", "0", "-E", f"root_owner={OWNER}", str(image)])
            self.device_of[node] = run(["losetup", "--find", "--show", str(image)]).stdout.strip()

    def close(self) -> None:
        """Release the devices, which are no longer mounted."""
        for device in self.device_of.values():
            run(["losetup", "--detach", device], check=False)

    def freeze(self, node: int, mounted: str) -> None:
        """Make every write hang."""
        script = 'fsfreeze --freeze "$0" && sleep "$1"; fsfreeze --unfreeze "$0"'
        command = ["sh", "-c", script, mounted, str(THAW_S)]
        self._guards[node] = subprocess.Popen(command, stderr=subprocess.DEVNULL)

    def thaw(self, node: int, mounted: str) -> None:
        """Let writes continue."""
        guard = self._guards.pop(node, None)
        run(["fsfreeze", "--unfreeze", mounted], check=False)  # it fails if the timer was faster
        if guard is not None:
            guard.terminate()
            guard.wait()

    @staticmethod
    def fill(mounted: str) -> None:
        """Fill the disk."""
        with Path(mounted, "ballast").open("wb", buffering=0) as file:
            free = os.statvfs(mounted)
            os.posix_fallocate(file.fileno(), 0, free.f_bavail * free.f_bsize // 100 * 99)
            file.seek(0, os.SEEK_END)
            try:
                while file.write(b"\0" * 4096):
                    pass
            except OSError:
                pass  # that was the last block
