"""The nodes of a bank."""

from __future__ import annotations

import sys
from pathlib import Path

from clusters.json_codec import JsonCodec
from clusters.processes import NodeProcesses
from clusters.transactions.bank import BankStub
from clusters.transactions.node import BANK_PORT
from orbit_net.client import Channel, ChannelSettings

_NODE = Path(__file__).with_name("node.py")


class Cluster(NodeProcesses[BankStub]):
    """Nodes with ``accounts`` each."""

    def __init__(self, size: int, directory: Path | None, backend: str, *, accounts: int) -> None:
        super().__init__(size)
        self.accounts = accounts
        self._directory = directory
        self._backend = backend

    def command(self, name: str) -> list[str]:
        directory = "-" if self._directory is None else str(self._directory / name)
        command = [sys.executable, str(_NODE), self._backend, name, directory, str(self.accounts)]
        return command + [f"{peer}={host}" for peer, host in self.hosts.items()]

    def connect(self, host: str, settings: ChannelSettings) -> tuple[Channel, BankStub]:
        """Return a channel to the bank at ``host`` and its stub."""
        channel = Channel(f"{host}:{BANK_PORT}", codec=JsonCodec(), settings=settings)
        return channel, BankStub(channel)
