"""Fixtures of the directory's tests."""

from support.etcd_server import every_etcd

__all__ = ["every_etcd"]
