"""The fake etcd on a simulated host, which can crash or pause and has its own clock."""

from __future__ import annotations

from functools import partial

import anyio

from support.etcd_double import EtcdDouble
from support.etcd_store import EtcdStore

__all__ = ["Etcd"]

_LAGS = (0, 0, 0, 0, 1, 2, 5, 50)
"""Revisions by which a serializable read is behind."""


class Etcd:
    """A single member with durable state. A restart resets every lease to its full TTL.

    Each serializable read has a lag of its own, as if any of many members had served it.
    """

    addresses = ("etcd:1", "etcd:2")
    """Two ways to the same: what is stuck in one may arrive after what came by the other."""

    def __init__(self, host):
        self.host = host
        self.store = EtcdStore()
        self.store.lag = partial(host.world.random.choice, _LAGS)

    def boot(self):
        self.host.boot(self._live)

    async def _live(self):
        async with EtcdDouble(self.store) as etcd:
            for address in self.addresses:
                self.host.world.network.serve(self.host, address, etcd.serve_stream)
            await anyio.sleep_forever()
