"""Calls that measure how long a cluster takes until every actor works through every node again."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Decimal
from itertools import count
from math import inf
from typing import Final

import anyio

from chaos.wallet_app import Wallet
from chaos.wallets import CALL_TIMEOUT
from orbit_net.actors import ClusterClient
from orbit_net.errors import OrbitError

_FIRST_WALLET: Final = 10_000
"""The probes' wallets are outside the ledger, and no two probes share one, so that no lock delays them."""
_PER_CLIENT: Final = 2
_PAUSE: Final = 1.5
_STEADY: Final = 1.0
"""Seconds for which all calls must succeed, so that a success between two failures is no recovery."""


@dataclass
class _Probe:
    """Repeats a transaction between two wallets, which needs the directory, the links and the store."""

    via: str
    payer: int
    payee: int
    works_since: float = inf
    """When the first call after the last failure returned."""
    started: float = -inf
    """When the last successful call started."""
    error: str = ""
    failures: int = 0

    async def run(self, client: ClusterClient) -> None:
        while True:
            started = anyio.current_time()
            try:
                await client.actor(Wallet, self.payer, timeout=CALL_TIMEOUT).pay(0, self.payee, Decimal(0))
            except OrbitError as error:
                self.works_since, self.error = inf, f"{type(error).__name__}: {error}"
                self.failures += 1
            else:
                self.works_since, self.started = min(self.works_since, anyio.current_time()), started
            await anyio.sleep(_PAUSE)


class Recovery:
    """Probes through each of ``clients``, by the names of the nodes that it connects to."""

    def __init__(self, clients: Mapping[str, ClusterClient]) -> None:
        self._clients = clients
        wallets = count(_FIRST_WALLET)
        self._probes = [_Probe(via, next(wallets), next(wallets)) for via in clients for _ in range(_PER_CLIENT)]

    @property
    def failures(self) -> int:
        """The number of calls that have failed so far."""
        return sum(probe.failures for probe in self._probes)

    async def run(self) -> None:
        """Call until cancelled."""
        async with anyio.create_task_group() as tasks:
            for probe in self._probes:
                tasks.start_soon(probe.run, self._clients[probe.via])
                await anyio.sleep(_PAUSE / len(self._probes))

    async def measure(self, limit: float, *, without: str = "") -> float:
        """Return the seconds from now until all calls succeed, except those of the client ``without``.

        Raises :class:`TimeoutError` after ``limit`` seconds.
        """
        began = anyio.current_time()
        probes = [probe for probe in self._probes if probe.via != without]
        while True:
            recovered = max(began, *(probe.works_since for probe in probes))
            if all(probe.started >= recovered + _STEADY for probe in probes):
                return recovered - began
            if anyio.current_time() > began + limit:
                last = max(probes, key=lambda probe: probe.works_since)
                raise TimeoutError(f"calls through {last.via} still fail after {limit:g} s: {last.error}")
            await anyio.sleep(0.1)
