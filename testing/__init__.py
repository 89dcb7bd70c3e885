"""A test kit for users of lessor: a real cluster inside a test, with a method for each fault.

>>> from lessor.testing import Cluster
>>> with Cluster() as cluster, cluster.client() as client, client.lock("nightly-report") as lease:
...     killed = cluster.kill_leader()
...     lease.renew()
...     lease.held
True
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .cluster import Cluster
    from .nodes import ClusterFailed
    from .shared_node import share_node

__all__ = ["Cluster", "ClusterFailed", "share_node"]


def __getattr__(name: str) -> Any:
    # Imported at first use: pytest loads this package in every environment where lessor is installed.
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    try:
        module = import_module(".shared_node" if name == "share_node" else ".cluster", __name__)  # one needs pytest
    except ModuleNotFoundError as error:
        if error.name not in ("pykka", "sqlite_utils"):
            raise
        raise ImportError(f'lessor.testing needs the server; run: pip install "lessor[testing]" ({error})') from error
    return getattr(module, name)
