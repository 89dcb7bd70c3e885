"""Adapters that expose lessor through other libraries' interfaces. Each one requires its library to be installed."""
