"""The ID of a cluster node."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Self
from uuid import UUID, uuid4

from orbit_net._base.known_hash import Hashed
from orbit_net._base.log.escape import quoted
from orbit_net._base.public import set_module
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from random import Random


_DEFAULT_NAMESPACE: Final = "default"
_BRACKETS: Final = frozenset("()")


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True, order=True)
class NodeId(Hashed):
    """The ID of a cluster node: a ``key`` that is unique in its ``namespace``.

    ``str`` gives ``namespace:key``, which Orbit-RS parses too. Raises :class:`ConfigurationError` for an empty key,
    parentheses, or a colon in the namespace, because Orbit's text form cannot represent them.
    """

    key: str
    namespace: str = _DEFAULT_NAMESPACE

    def __post_init__(self) -> None:
        if not self.key:
            raise ConfigurationError("a node id needs a key that is not empty")
        try:
            is_bare = _BRACKETS.isdisjoint(self.key) and _BRACKETS.isdisjoint(self.namespace)
        except TypeError:
            raise ConfigurationError(f"{self!r} is invalid: its key and its namespace must be a str each") from None
        if not is_bare:
            raise ConfigurationError(f"the node id {self.namespace}:{self.key} must not contain parentheses")
        if ":" in self.namespace:
            raise ConfigurationError(f"the namespace {quoted(self.namespace, 200)} must not contain a colon")

    @classmethod
    def generate(cls, namespace: str = _DEFAULT_NAMESPACE, *, random: Random | None = None) -> Self:
        """Return an ID with a random UUID as its key. Pass ``random`` to make it reproducible."""
        return cls(str(uuid4() if random is None else UUID(int=random.getrandbits(128), version=4)), namespace)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse ``namespace:key``, Orbit-RS's ``(namespace:key)``, or a bare ``key`` in the default namespace.

        The first colon is the separator, and nested parentheses from Orbit-RS round trips are removed. Raises
        :class:`ConfigurationError` if the key is empty.
        """
        bare = text.lstrip("(").rstrip(")")
        namespace, colon, key = bare.partition(":")
        return cls(key.lstrip("("), namespace.rstrip(")")) if colon else cls(bare)

    def __hash__(self) -> int:
        try:
            return self._hash
        except AttributeError:
            return self._hash_of((self.key, self.namespace))

    def __str__(self) -> str:
        return f"{self.namespace}:{self.key}"
