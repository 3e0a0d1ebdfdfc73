"""A node's record of the claims that it has accepted: ``.hosts.json`` in its folder, or a row in its shared log."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

import anyio

from orbit_net._base.aio.threads import run_to_completion
from orbit_net._transports.common.wal import LocalFiles
from orbit_net._transports.common.wal.directory import make_directory
from orbit_net._transports.transactions.claims.claim import Claim
from orbit_net._transports.transactions.claims.peers import hosts_by_name
from orbit_net._transports.transactions.claims.rules import Judge
from orbit_net._transports.transactions.storage.hosts import GROUP, GROUP_LOG_ID, read_hosts, write_hosts
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping
    from pathlib import Path

    from orbit_net._transports.transactions.claims.peers import Peers
    from orbit_net._transports.transactions.storage.hosts import Host


_AFTER_RESTORE: Final = ". After a restore of all folders, run DELETE FROM orbit_hosts in that peer's shared log"


class _Store(Protocol):
    """Its methods block, and raise :class:`StorageError`."""

    def read(self) -> dict[str, Host]:
        """Return the stored entries."""

    def write(self, hosts: Mapping[str, Host]) -> None:
        """Replace the entries that were read last, durably."""


class _HostsFile:
    def __init__(self, log: Callable[[], Path]) -> None:
        self._log = log

    def read(self) -> dict[str, Host]:
        return read_hosts(self._log())

    def write(self, hosts: Mapping[str, Host]) -> None:
        log = self._log()
        try:
            make_directory(log, LocalFiles())  # a node that runs no transactions has no vote log
        except OSError as error:
            raise StorageError(f"failed to create {log}: {error}") from error
        write_hosts(log, hosts)


class ClaimRecord:
    """The record of a node whose ``storage`` returns the directory of its vote log, or is the URL of a shared log.

    It is not cached: several workers may share it, and an operator may delete it. Methods raise :class:`StorageError`.
    """

    def __init__(self, peers: Peers, storage: Callable[[], Path] | str, replicated_types: Iterable[str] = ()) -> None:
        self._name = str(peers.own)
        self._hosts = hosts_by_name(peers) if peers.is_fixed else {}  # a list that is half filled proves nothing
        self._hosts |= dict.fromkeys(replicated_types, (GROUP,))
        self._store = _store_of(storage, self._name)
        self._lock = anyio.Lock()

    async def read(self) -> Judge:
        """Return the rules with the current record."""
        return Judge(self._name, self._hosts, await run_to_completion(self._store.read))

    async def record_group(self, actor_type: str) -> None:
        """Record that the Raft group has the states of a type, in place of any former hosts."""
        claim = Claim(GROUP, {actor_type: (GROUP,)}, frozenset([actor_type]), log_id=GROUP_LOG_ID)
        async with self._lock:
            judge = await self.read()
            if (record := judge.record_with(claim)) != judge.record:
                await run_to_completion(self._store.write, record)

    async def check(self, claim: Claim) -> str | None:
        """Return the objection to a claim. Otherwise store it, if it is binding."""
        if isinstance(self._store, _HostsFile) or claim.log_id:  # a shared log's node stores no type
            async with self._lock:
                judge = await self.read()
                if (objection := judge.objection(claim)) is not None:
                    return objection if isinstance(self._store, _HostsFile) else objection + _AFTER_RESTORE
                if claim.is_binding and (record := judge.record_with(claim)) != judge.record:
                    await run_to_completion(self._store.write, record)
        return None


def _store_of(storage: Callable[[], Path] | str, node: str) -> _Store:
    if not isinstance(storage, str):
        return _HostsFile(storage)
    from orbit_net._transports.transactions.replicas.hosts_table import HostsTable  # noqa: PLC0415 - an extra

    return HostsTable(storage, node)
