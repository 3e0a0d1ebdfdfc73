"""Logs a warning, once, for each invalid record of the actor directory in etcd."""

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
    """Logs each invalid value once per revision of its key. It tracks up to 1,024 keys."""

    def __init__(self) -> None:
        self._logged: BoundedDict[bytes, int] = BoundedDict(_REMEMBERED)

    def tell(self, pair: KeyValue, what: str, reason: str) -> None:
        """Log that a key's value is not a valid ``what``."""
        known = self._logged.get(pair.key)
        self._logged[pair.key] = pair.mod_revision
        if known != pair.mod_revision:
            text = "ignoring etcd key %s, which is not a valid %s: %s. Delete the key, or find out what writes it"
            _log.warning(text, shown(pair.key), what, shown(reason))

    def __repr__(self) -> str:
        return f"<InvalidValueLog of {len(self._logged)} values>"
