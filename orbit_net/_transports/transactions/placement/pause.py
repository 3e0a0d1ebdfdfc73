"""The pause of a node's two-phase commit, during which its states can be copied."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING

import anyio.lowlevel

from orbit_net._base.aio.tasks import Signal
from orbit_net.errors import TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net.model import NodeId


class Pause:
    """The pauses of ``node``, which may overlap. The caller limits the time of each."""

    def __init__(self, node: NodeId) -> None:
        self._node = node
        self._holds = self._freezes = 0
        self._resumed = Signal()

    @contextmanager
    def holding(self) -> Iterator[None]:
        """Make new transactions of the node's coordinator wait."""
        self._holds += 1
        try:
            yield
        finally:
            self._holds -= 1
            self._resumed.set()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Reject new votes."""
        self._freezes += 1
        try:
            yield
        finally:
            self._freezes -= 1

    async def wait_resumed(self) -> None:
        """Wait until a transaction may begin. Always a checkpoint."""
        await anyio.lowlevel.checkpoint()
        while self._holds:
            await self._resumed.wait()

    def check_vote(self) -> None:
        """Raise a retryable :class:`TransactionRefused` while votes are rejected."""
        if self._freezes:
            raise TransactionRefused(f"{self._node.key} is paused while its state is copied", retryable=True)
