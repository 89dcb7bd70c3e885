"""Derives node and cluster health from status reports."""
