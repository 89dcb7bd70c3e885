"""Watches the spreads and jobs: `monitor` reads them in the background, and `metrics` formats them for Prometheus."""
