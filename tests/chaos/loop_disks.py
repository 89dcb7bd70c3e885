"""Small file-backed disks, one for each node of a chaos run, that can be frozen or filled up."""

import os
import subprocess
from pathlib import Path

from .compose import run

SIZE_BYTES = 256 << 20
OWNER = "10001:10001"  # the user that the image runs as
AUTO_THAW_S = 20
"""A frozen disk thaws automatically after this long, even if the test that froze it was killed."""


class LoopDisks:
    """One loop device per node, which Docker mounts as the node's volume."""

    def __init__(self, directory: Path, nodes: list[int]) -> None:
        """Create the disks. Requires root."""
        self.device_of: dict[int, str] = {}
        self._guards: dict[int, subprocess.Popen[bytes]] = {}
        for node in nodes:
            image = directory / f"disk{node}.img"
            with image.open("wb") as file:
                file.truncate(SIZE_BYTES)
            run(["mkfs.ext4", "-q", "-m", "0", "-E", f"root_owner={OWNER}", str(image)])
            self.device_of[node] = run(["losetup", "--find", "--show", str(image)]).stdout.strip()

    def close(self) -> None:
        """Detach the loop devices. They must already be unmounted."""
        for device in self.device_of.values():
            run(["losetup", "--detach", device], check=False)

    def freeze(self, node: int, mounted: str) -> None:
        """Block all writes to the disk."""
        script = 'fsfreeze --freeze "$0" && sleep "$1"; fsfreeze --unfreeze "$0"'
        command = ["sh", "-c", script, mounted, str(AUTO_THAW_S)]
        self._guards[node] = subprocess.Popen(command, stderr=subprocess.DEVNULL)

    def thaw(self, node: int, mounted: str) -> None:
        """Unblock writes to the disk."""
        guard = self._guards.pop(node, None)
        run(["fsfreeze", "--unfreeze", mounted], check=False)  # fails if the timer has already thawed it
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
                pass  # the disk is full
