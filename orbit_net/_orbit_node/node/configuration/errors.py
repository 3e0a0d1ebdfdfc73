"""Validation errors of a node configuration, collected so that all are reported together."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from orbit_net._base.log.escape import printable
from orbit_net._base.public import set_module
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Sequence


@set_module("orbit_net.node")
@dataclass(frozen=True, slots=True)
class ConfigIssue:
    """One error in a node configuration: the ``key``, the message ``text``, and the source location ``place``.

    ``place`` is ``node.toml:12`` or ``$ORBIT_NET_NODE_NAME``, and empty for a value given in code.
    """

    key: str
    text: str
    place: str = ""

    def __str__(self) -> str:
        return f"{self.place}: {self.text}" if self.place else self.text


@set_module("orbit_net.node")
class ConfigValidationError(ConfigurationError):
    """A node configuration is invalid. ``mistakes`` holds each :class:`ConfigIssue`; the message has one line
    for each.
    """

    def __init__(self, mistakes: Sequence[ConfigIssue]) -> None:
        super().__init__(tuple(mistakes))
        self.mistakes = tuple(mistakes)

    def __str__(self) -> str:
        return "\n".join(printable(str(mistake)) for mistake in self.mistakes)
