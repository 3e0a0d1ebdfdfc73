"""Persists the map of which node stores each shard of transactional actor state, in a node's data folder."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._orbit_node.homes.record import Record, decode_homes, encode_homes
from orbit_net._orbit_node.homes.starts import KnownStarts, Starts
from orbit_net._transports.common.wal import LocalFiles, RecordLog
from orbit_net._transports.common.wal.folders import TRANSACTION_LOG, TRANSACTIONS, check_folder, decoding, names_in
from orbit_net._transports.transactions.storage.marks import read_mark, write_mark
from orbit_net._transports.transactions.storage.starts import add_start, add_step, read_steps
from orbit_net.errors import ConfigurationError, StorageError
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from pathlib import Path


_ADVICE: Final = "Move this directory away and start the node again: it gets the record from the other nodes"
_KNOWN_STARTS: Final = ".known-starts.json"


class RecordStore:
    """Appends each version of the record. Blocks; raises :class:`StorageError`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._log = RecordLog(folder / "homes", advice=_ADVICE)

    def has_vote_log(self) -> bool:
        """Return whether the data folder has a vote log of any format."""
        folder, files = self._folder / "transactions", LocalFiles()
        check_folder(folder, TRANSACTIONS)
        try:
            return "votes.db" in names_in(folder, files) or bool(names_in(folder / "votes", files))
        except OSError as error:
            raise StorageError(f"{folder}: {error}") from error

    def load(self) -> Record:
        """Open and lock the log, and return the record. Call it before the vote log is created."""
        check_folder(self._log.path, TRANSACTION_LOG)
        batches = self._log.load()
        if batches:
            with decoding(self._log.path, TRANSACTION_LOG):
                return decode_homes(batches[-1].records[0], self._log.path)
        record = Record(fresh=not self.has_vote_log())
        if record.fresh:  # else the next start would take the new vote log for one of an earlier release
            self.save(record)
        return record

    def save(self, record: Record) -> None:
        """Store a record durably."""
        self._log.append([encode_homes(record)])

    def begin_start(self, log_id: int) -> Starts:
        """Store a new start of the open vote log durably, and return all that is stored of starts."""
        own = add_start(self._votes, log_id)
        return Starts(log_id, own, self.load_starts(), read_steps(self._votes, log_id))

    def add_step(self, log_id: int) -> tuple[int, ...]:
        """Count a step of the current start durably, and return the steps of all starts."""
        return add_step(self._votes, log_id)

    @property
    def _votes(self) -> Path:
        return self._folder / "transactions" / "votes"

    def load_starts(self) -> KnownStarts:
        """Return the starts of the other nodes, and those whose loss was accepted."""
        path = self._log.path / _KNOWN_STARTS
        try:
            stored = read_mark(path, dict)
            if stored is None:
                return KnownStarts()
            peers = {NodeId.parse(node): dict(logs) for node, logs in stored["peers"].items()}
            steps = {NodeId.parse(node): dict(logs) for node, logs in stored.get("steps", {}).items()}
            return KnownStarts(peers, tuple(stored["accepted"]), steps)
        except StorageError as error:
            raise StorageError(f"{error}. If the file is damaged, delete it") from error
        except (LookupError, TypeError, ValueError, AttributeError, ConfigurationError) as error:
            raise StorageError(f"failed to read {path}: an entry is invalid: {error!r}. Delete the file") from error

    def save_starts(self, known: KnownStarts) -> None:
        """Store what :meth:`load_starts` returns, durably."""
        peers = {str(node): list(logs.items()) for node, logs in known.peers.items()}
        stored: dict[str, object] = {"peers": peers, "accepted": known.accepted}
        if known.steps:
            stored["steps"] = {str(node): list(logs.items()) for node, logs in known.steps.items()}
        write_mark(self._log.path / _KNOWN_STARTS, stored)

    def close(self) -> None:
        """Close the log and release its lock."""
        self._log.close()

    def __repr__(self) -> str:
        return f"<RecordStore {self._log.path}>"
