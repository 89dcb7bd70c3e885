"""Compares lessor with etcd, Redis and PostgreSQL on this machine: `make bench`."""
