"""What is wrong with a configuration: all of it at once."""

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
class ConfigurationMistake:
    """One of them: the ``key``, the ``text`` that says what is wrong and what is allowed, and where it stands.

    ``place`` is ``node.toml:12`` or ``$ORBIT_NET_NODE_NAME``, and empty for what a program gives.
    """

    key: str
    text: str
    place: str = ""

    def __str__(self) -> str:
        return f"{self.place}: {self.text}" if self.place else self.text


@set_module("orbit_net.node")
class ConfigurationMistakes(ConfigurationError):
    """A node's configuration cannot be used; ``mistakes`` has each of its mistakes, and the text a line for each."""

    def __init__(self, mistakes: Sequence[ConfigurationMistake]) -> None:
        super().__init__(tuple(mistakes))
        self.mistakes = tuple(mistakes)

    def __str__(self) -> str:
        return "\n".join(printable(str(mistake)) for mistake in self.mistakes)
