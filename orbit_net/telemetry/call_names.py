"""The ``grpc.method`` and ``grpc.target`` labels of metrics, with cardinality filters (gRFC A66, "Attributes")."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from orbit_net.telemetry.registry import OTHER

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net.telemetry.registry import Labels

__all__ = ["CallNames"]

_HOST_AND_PORT: Final = re.compile(r"(\[[^]]*]|[^:/]+):\d+")


class CallNames:
    """Computes the metric labels of calls.

    ``targets`` and ``methods`` decide whether a target, or an unregistered method, gets its own label instead of
    ``other``. By default every target does, and no unregistered method.
    """

    def __init__(self, targets: Callable[[str], bool] | None, methods: Callable[[str], bool] | None) -> None:
        self._targets = targets
        self._methods = methods

    def unknown(self, method: str) -> Labels:
        """Return the label of an unregistered method, whose name the client controls."""
        return (method if self._methods is not None and self._methods(method) else OTHER,)

    def fold(self, key: Labels) -> Labels:
        """Return the labels of a method, and of its target if there is one."""
        method, *targets = key
        return (method.removeprefix("/"), *map(self.target, targets))

    def target(self, target: str) -> str:
        """Return a target's label in canonical form: a bare ``host:port`` gets the ``dns`` scheme."""
        full = f"dns:///{target}" if _HOST_AND_PORT.fullmatch(target) else target
        return full if self._targets is None or self._targets(full) else OTHER
