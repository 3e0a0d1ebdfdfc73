"""Persists the map of which node stores each shard of transactional actor state, in a node's data folder."""

from __future__ import annotations

from dataclasses import fields
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.strict_json import read_json, write_json
from orbit_net._cluster.homes.core import Home, Record
from orbit_net._cluster.wal import LocalFiles, RecordLog
from orbit_net._cluster.wal.folders import TRANSACTION_LOG, TRANSACTIONS, check_folder, decoding, names_in
from orbit_net.errors import StorageError
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from pathlib import Path


_FORMAT: Final = 1
_ADVICE: Final = "Move this directory away and start the node again: it gets the record from the other nodes"


class RecordStore:
    """Appends each version of the record, as JSON with a ``format`` number. Blocks; raises :class:`StorageError`."""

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
                return self._decode(read_json(batches[-1].records[0]))
        record = Record(fresh=not self.has_vote_log())
        if record.fresh:  # else the next start would take the new vote log for one of an earlier release
            self.save(record)
        return record

    def adopt(self, log: RecordLog) -> Record:
        """Instead of :meth:`load`, take over a loaded log that has at most the record of a new folder. No I/O."""
        self._log = log
        return Record(fresh=not log.fresh)

    def _decode(self, data: dict[str, Any]) -> Record:
        if data.pop("format") != _FORMAT:
            raise StorageError(f"{self._log.path} has a newer format: use the version of orbit_net that wrote it")
        parse = NodeId.parse
        data["homes"] = {parse(shard): Home(parse(node), *rest) for shard, (node, *rest) in data["homes"].items()}
        data["held"] = frozenset(map(parse, data["held"]))
        data |= {name: parse(data[name]) for name in ("target", "source") if data[name] is not None}
        return Record(**data)

    def save(self, record: Record) -> None:
        """Store a record durably."""
        data = {one.name: getattr(record, one.name) for one in fields(record)}
        data["homes"] = {str(shard): [str(node), *rest] for shard, (node, *rest) in record.homes.items()}
        data["held"] = sorted(map(str, record.held))
        data |= {name: str(data[name]) for name in ("target", "source") if data[name] is not None}
        self._log.append([write_json({"format": _FORMAT, **data}).encode()])

    def close(self) -> None:
        """Close the log and release its lock."""
        self._log.close()
