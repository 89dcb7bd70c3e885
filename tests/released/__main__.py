"""Replaces the record of the last release with that of the release that is being made: `python -m tests.released`."""

import subprocess
import sys
from pathlib import Path

from lessor.core.release import __version__

from ..support.environment import remove_product_variables
from . import breaks, errors, examples, names


def keeps_the_last_release_working() -> bool:
    files = sorted(Path(__file__).parent.glob("test_*.py"))  # naming the files includes their slow tests
    command = [sys.executable, "-m", "pytest", "-q", "-k", "not test_the_last_release_is_recorded", *files]
    return subprocess.run(command, check=False).returncode == 0


def main() -> None:
    # Either mistake would let the new record hide a break.
    if __version__ == errors.find_record().stem:
        sys.exit(f"{__version__} is already recorded; set the new version, or restore the earlier record with Git")
    if not keeps_the_last_release_working():
        sys.exit("nothing was recorded; repair what fails above, or list it in tests/released/breaks.toml")
    remove_product_variables()
    names.write_record()
    examples.write_record(__version__)
    errors.write_record(__version__)
    breaks.clear_record()


if __name__ == "__main__":
    main()
