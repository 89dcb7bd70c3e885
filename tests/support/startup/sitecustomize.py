"""Makes a test's adjustments in each Python process that has this folder first on its PYTHONPATH.

A module is changed only when the program imports it, because some tests check what a program imports, and when.
"""

import os
import sys
from importlib.machinery import PathFinder

from adjustments import ADJUSTMENTS, VARIABLE

CHANGES = {
    module: change for name in os.environ.get(VARIABLE, "").split() for module, change in ADJUSTMENTS[name].items()
}


class AdjustingFinder:
    @staticmethod
    def find_spec(name, path=None, target=None):
        if name not in CHANGES or (spec := PathFinder.find_spec(name, path)) is None:
            return None
        execute = spec.loader.exec_module

        def exec_module(module):
            execute(module)
            if module.__name__ == name:  # the modules of a zip file share their loader
                CHANGES[name](module, setattr)

        spec.loader.exec_module = exec_module
        return spec


def run_shadowed_module():
    """Python runs only the first `sitecustomize`, but a test or the installation may have one, too."""
    here = os.path.dirname(__file__)  # noqa: PTH120 - pathlib is slow to import
    if spec := PathFinder.find_spec(__name__, [entry for entry in sys.path if entry != here]):
        exec(spec.loader.get_code(__name__), {"__name__": __name__, "__file__": spec.origin})


sys.meta_path.insert(0, AdjustingFinder)
run_shadowed_module()
