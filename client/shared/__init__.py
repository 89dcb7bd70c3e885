"""Code shared by the blocking and asyncio clients."""
