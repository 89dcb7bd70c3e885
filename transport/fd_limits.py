"""Release 0.15.0 pickled `NoDescriptors` under this name, and errors load across releases."""

from ..platforms.fd_limits import NoDescriptors

__all__ = ["NoDescriptors"]
