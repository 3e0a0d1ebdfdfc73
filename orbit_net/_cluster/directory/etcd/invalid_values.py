"""What etcd holds and should not, told once."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from orbit_net._base.lru import BoundedDict
from orbit_net._base.validation import shown

if TYPE_CHECKING:
    from orbit_net.proto.mvccpb import KeyValue


_REMEMBERED: Final = 1_024

_log: Final = logging.getLogger("orbit_net.directory")


class InvalidValueLog:
    """Warns of each value that cannot be read, until somebody writes another one; 1,024 of them are remembered."""

    def __init__(self) -> None:
        self._told: BoundedDict[bytes, int] = BoundedDict(_REMEMBERED)

    def tell(self, pair: KeyValue, what: str, reason: str) -> None:
        """Say that the value at a key is no ``what``."""
        known = self._told.get(pair.key)
        self._told[pair.key] = pair.mod_revision
        if known != pair.mod_revision:
            text = "etcd holds at %s what is no %s, and it is left out: %s. Delete the key, or see who writes there"
            _log.warning(text, shown(pair.key), what, shown(reason))

    def __repr__(self) -> str:
        return f"<Complaints of {len(self._told)} values>"
