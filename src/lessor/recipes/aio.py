"""Recipes for the asyncio client, also available as `Client` methods."""

from ..client.aio.recipes.names import *  # noqa: F403
from ..client.aio.recipes.names import __all__ as __all__  # noqa: PLC0414
