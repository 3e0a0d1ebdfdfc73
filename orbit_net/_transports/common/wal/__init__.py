"""The write-ahead log (WAL) of Raft and transactions. It recovers all acknowledged records or reports corruption."""

from orbit_net._transports.common.wal.batch import Batch
from orbit_net._transports.common.wal.checkpoint import StoredCheckpoint
from orbit_net._transports.common.wal.files import FileLock, Files, LocalFiles, OpenFile
from orbit_net._transports.common.wal.record_log import RecordLog

__all__ = ["Batch", "FileLock", "Files", "LocalFiles", "OpenFile", "RecordLog", "StoredCheckpoint"]
