"""Configuration of the etcd-compatible key-value server."""

from __future__ import annotations

from dataclasses import dataclass

from orbit_net._base.public import set_module
from orbit_net._base.validation import Seconds, seconds, settle, wholes


@set_module("orbit_net.keyspace")
@dataclass(frozen=True, slots=True, kw_only=True)
class KeyspaceConfig:
    """Limits of the in-memory, etcd-compatible store. Times are seconds or :class:`~datetime.timedelta`.

    Args:
        history: Revisions to retain for reads and watches. Beyond it, the leader compacts the older half.
        history_size: The same limit in bytes of keys and values.
        max_size: Storage quota in bytes. Beyond it only deletions are accepted. The default, 2 GiB, is etcd's.
        least_lease: Minimum TTL of a lease in seconds.
        progress_interval: Idle time after which a watch with ``progress_notify`` gets a progress notification.
    """

    history: int = 50_000
    history_size: int = 67_108_864
    max_size: int = 2_147_483_648
    least_lease: int = 2
    progress_interval: Seconds = seconds(600.0)

    def __post_init__(self) -> None:
        wholes(self, "history", "history_size", "max_size", "least_lease")
        settle(self, "progress_interval")
