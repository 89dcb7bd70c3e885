"""The client: a sans-I/O protocol with a blocking and an asyncio API on top."""
