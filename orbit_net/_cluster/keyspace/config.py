"""The settings of a key space's server."""

from __future__ import annotations

from dataclasses import dataclass

from orbit_net._base.public import set_module
from orbit_net._base.validation import Seconds, seconds, settle, wholes


@set_module("orbit_net.keyspace")
@dataclass(frozen=True, slots=True, kw_only=True)
class KeyspaceConfig:
    """Sizes in bytes, times in seconds or as :class:`~datetime.timedelta`.

    ``history`` revisions can be read and watched, or as many as have ``history_size`` bytes of keys and values; the
    leader forgets the older half when there are more. All is kept in memory: beyond ``max_size`` bytes of keys and
    values nothing is written any more, only deleted (etcd's quota, 2 GiB as there). A lease has at least
    ``least_lease`` seconds, as in etcd. A watch that has asked for it hears how far it is after ``progress_interval``
    without news.
    """

    history: int = 50_000
    history_size: int = 67_108_864
    max_size: int = 2_147_483_648
    least_lease: int = 2
    progress_interval: Seconds = seconds(600.0)

    def __post_init__(self) -> None:
        wholes(self, "history", "history_size", "max_size", "least_lease")
        settle(self, "progress_interval")
