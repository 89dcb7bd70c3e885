"""The module that pickles name for `NoDescriptors`, so that all releases can read each other's errors."""

from ..platforms.fd_limits import NoDescriptors

__all__ = ["NoDescriptors"]
