"""Checkers that search the history of a chaos run for violated guarantees."""
