"""Actor references, which identify an actor by its type and key."""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Final, Self, cast

from orbit_net._base.known_hash import Hashed
from orbit_net._base.public import set_module
from orbit_net._base.validation import instance
from orbit_net._transports.common.model.frozen import builder, list_builder
from orbit_net._transports.common.model.key import Int32Key, Int64Key, NoKey, StringKey, key_of
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from uuid import UUID

    from orbit_net._transports.common.model.key import Key


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class AddressableReference(Hashed):
    """The identity of an actor: its type and its key. ``str`` gives ``type/key``, for display."""

    addressable_type: str
    key: Key

    def __post_init__(self) -> None:
        if not self.addressable_type:
            raise ConfigurationError("an actor reference needs a type that is not empty")
        given: object = self.addressable_type
        if type(given) is not str:
            if isinstance(given, type):
                raise ConfigurationError(f"a reference takes the type's name, such as {given.__name__!r}, not a class")
            if isinstance(given, str):  # an enum's member would be formatted as its name
                object.__setattr__(self, "addressable_type", str.__str__(given))
        if not isinstance(self.key, (StringKey, Int32Key, Int64Key, NoKey)):
            raise ConfigurationError(
                f"the key of {self.addressable_type} is {self.key!r}; it must be a Key, such as StringKey(text)"
            )

    @classmethod
    def of(cls, addressable_type: str, key: str) -> Self:
        """Return the reference of the actor with this type and :class:`StringKey`, as in ``of("Account", "ann")``."""
        if cls is AddressableReference and type(key) is type(addressable_type) is str and addressable_type:
            return cast("Self", new_reference(addressable_type, new_string_key(key)))  # hot path: it needs no check
        instance("key", key, str, optional=False)
        return cls(addressable_type, StringKey(key))

    def __hash__(self) -> int:
        try:
            return self._hash
        except AttributeError:
            # Hot path: each target of a broadcast may be new, so this saves the call of _hash_of().
            made = hash((self.addressable_type, self.key))
            object.__setattr__(self, "_hash", made)
            return made

    def __str__(self) -> str:
        return f"{self.addressable_type}/{self.key}"


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class NamespacedAddressableReference:
    """An actor reference together with its namespace."""

    namespace: str
    addressable_reference: AddressableReference

    def __str__(self) -> str:
        return f"{self.namespace}:{self.addressable_reference}"


new_string_key: Final = builder(StringKey)
new_reference: Final = builder(AddressableReference)
new_string_keys: Final = list_builder(StringKey)
new_references: Final = list_builder(AddressableReference)


def reference_for(actor_type: str, key: Key | str | int | UUID | None) -> AddressableReference:
    """Return the reference of the actor that a program names. Raises :class:`ConfigurationError`."""
    if type(key) is str and len(key) <= _CACHED_KEY:
        return _with_string_key(actor_type, key)
    return AddressableReference(actor_type, key_of(key))


_CACHED_KEY: Final = 64
_with_string_key: Final = lru_cache(4_096)(AddressableReference.of)
"""Hot path: a call builds its actor's reference on each side, and looks it up several times, which needs its hash."""
