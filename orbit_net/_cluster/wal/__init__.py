"""Durable records: what is acknowledged is read back whole, or refused, and never silently shorter."""

from orbit_net._cluster.wal.batch import Batch
from orbit_net._cluster.wal.checkpoint import StoredCheckpoint
from orbit_net._cluster.wal.files import FileLock, Files, LocalFiles, OpenFile
from orbit_net._cluster.wal.record_log import RecordLog

__all__ = ["Batch", "FileLock", "Files", "LocalFiles", "OpenFile", "RecordLog", "StoredCheckpoint"]
