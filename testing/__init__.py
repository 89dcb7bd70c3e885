"""A test kit for applications that use lessor: run a real cluster inside a test and inject faults into it.

While a test uses the pytest fixture `lessor_cluster` or `lessor_node`, the default client and `singleton` use its
cluster, and keep their namespace. The cluster starts before the test's other function-scoped fixtures, and stops after
them.

The fixtures and `share_node` continue above the last token that they issued, even if they were killed. They keep it in
`$XDG_STATE_HOME/lessor/test-token`, by default under `~/.local/state`, or `%LOCALAPPDATA%` on Windows. Without
`--data`, `lessor serve --dev` keeps its own in `dev-token`, next to that. The tokens of `Cluster()`, and of
`lessor.embedded()` without `data`, start at 1.

>>> from lessor.testing import Cluster
>>> with Cluster() as cluster, cluster.client() as client, client.lock("nightly-report") as lease:
...     killed = cluster.kill_leader()
...     lease.renew()
...     lease.held
True
"""

# Lazy, because pytest loads this package in every environment where lessor is installed.
lazy from importlib.util import find_spec

lazy from ..core.extras import SERVER_PACKAGES
lazy from .cluster import Cluster
lazy from .launcher import ClusterFailed
lazy from .shared_node import share_node
lazy from .store_contract import StoreContract, check_store

__all__ = ["Cluster", "ClusterFailed", "StoreContract", "check_store", "share_node"]


def __dir__() -> list[str]:
    """`help` reads each of these names, which fails without the server extra."""
    return __all__ if all(map(find_spec, SERVER_PACKAGES)) else []
