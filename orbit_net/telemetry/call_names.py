"""What metrics call a method and a target, and which of them have a name there (gRFC A66, "Attributes")."""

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
    """Gives calls their labels.

    ``targets`` and ``methods`` say of a target, and of a method that the server has not got, whether it is named:
    without them every target is, and no such method.
    """

    def __init__(self, targets: Callable[[str], bool] | None, methods: Callable[[str], bool] | None) -> None:
        self._targets = targets
        self._methods = methods

    def unknown(self, method: str) -> Labels:
        """Return what stands for a method that the server has not got: whoever has called it may have made it up."""
        return (method if self._methods is not None and self._methods(method) else OTHER,)

    def fold(self, key: Labels) -> Labels:
        """Return the labels of a method, and of its target if there is one."""
        method, *targets = key
        return (method.removeprefix("/"), *map(self.target, targets))

    def target(self, target: str) -> str:
        """Return the label of a target, which has its scheme there: what is only a host and a port is for DNS."""
        full = f"dns:///{target}" if _HOST_AND_PORT.fullmatch(target) else target
        return full if self._targets is None or self._targets(full) else OTHER
