"""Actor keys, which identify an actor within its type."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import Final, TypeAlias
from uuid import UUID

from orbit_net._base.public import set_module
from orbit_net.errors import ConfigurationError

MAX_KEY: Final = 2_048
"""Maximum length of a key received from a peer: enough for a URL."""

FORMATTED: Final = "_formatted"
"""An attribute of a key that was given as an object whose ``format`` is other text, such as ``Size.M``: that text."""

_NO_KEY_TEXT: Final = "no-key"
_MAX_INTEGER_LENGTH: Final = len(str(-(1 << 63)))


class _Formatted:
    """Has the slot :data:`FORMATTED`. That is no field, so it is neither compared nor sent."""

    __slots__ = (FORMATTED,)


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class StringKey(_Formatted):
    """An actor key that is a string, possibly empty. An instance of a subclass of ``str`` becomes its plain value."""

    key: str

    def __post_init__(self) -> None:
        if type(self.key) is not str:
            self._take_plain_value(self.key)

    def _take_plain_value(self, given: object) -> None:
        if not isinstance(given, str):
            raise ConfigurationError(f"StringKey.key is {given!r}; it must be text")
        object.__setattr__(self, "key", str.__str__(given))
        if (formatted := f"{given}") != self.key:
            object.__setattr__(self, FORMATTED, formatted)

    def __str__(self) -> str:
        return self.key


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class Int32Key:
    """An actor key that is a signed 32-bit integer."""

    key: int

    def __post_init__(self) -> None:
        _check_integer("Int32Key", self.key, 31)

    def __str__(self) -> str:
        return str(self.key)


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class Int64Key:
    """An actor key that is a signed 64-bit integer."""

    key: int

    def __post_init__(self) -> None:
        _check_integer("Int64Key", self.key, 63)

    def __str__(self) -> str:
        return str(self.key)


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class NoKey:
    """The key of a singleton actor. Its text form is ``no-key``, as in Orbit's transactions."""

    def __str__(self) -> str:
        return _NO_KEY_TEXT


Key: TypeAlias = StringKey | Int32Key | Int64Key | NoKey
"""Any actor key. Keys of different types are unequal even if their text is the same."""


def key_of(value: Key | str | int | UUID | None) -> Key:
    """Convert a plain value to an actor key: a string, a 64-bit integer, or None for a singleton actor.

    A UUID is the same key as its string, in lower case and with hyphens. A member of an enum that derives from ``str``
    or ``int`` is the same key as its value.
    """
    match value:
        case None:
            return NoKey()
        case str():
            return StringKey(value)
        # bool is a subclass of int
        case bool():
            raise ConfigurationError(f"the actor key is {value!r}; it must be text, an integer, a UUID, None or a Key")
        case int():
            return Int64Key(int.__int__(value))
        case StringKey() | Int32Key() | Int64Key() | NoKey():
            return value
        case UUID():
            return StringKey(str(value))
    raise ConfigurationError(f"the actor key is {value!r}; it must be text, an integer, a UUID, None or a Key")


def key_from_text(text: str) -> Key:
    """Parse an actor key from the text form that transaction messages use.

    ``no-key`` gives :class:`NoKey`, the key of a singleton actor. Any other text gives a :class:`StringKey`.
    """
    return NoKey() if text == _NO_KEY_TEXT else StringKey(text)


def forms_of(text: str) -> list[Key]:
    """Return all keys whose text form is ``text``, starting with the :class:`StringKey`."""
    forms: list[Key] = [StringKey(text)]
    if text == _NO_KEY_TEXT:
        forms.append(NoKey())
    elif len(text) <= _MAX_INTEGER_LENGTH and text.removeprefix("-").isdecimal() and str(int(text)) == text:
        with suppress(ConfigurationError):  # out of range
            forms.append(Int64Key(int(text)))
            forms.append(Int32Key(int(text)))
    return forms


def _check_integer(name: str, value: object, bits: int) -> None:
    # Not ``isinstance``: True would be the actor 1.
    if type(value) is not int or not -(1 << bits) <= value < 1 << bits:
        raise ConfigurationError(f"{name}.key is {value!r}; it must be a whole number of {bits + 1} bits")
