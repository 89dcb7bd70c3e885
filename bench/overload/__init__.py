"""Offers a fixed rate of locks to CPU-limited nodes of lessor and etcd."""
