"""The web interface: an ASGI application that can be served by `lessor web` or mounted in another application."""

from .app import make_app

__all__ = ["make_app"]
