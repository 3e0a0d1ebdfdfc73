"""The IDs of actors in the state store. No I/O. IDs that start with ``#`` are the runtime's own records."""

from __future__ import annotations

import re
from typing import Any, Final
from urllib.parse import quote, unquote

from orbit_net._transports.common.model.key import FORMATTED
from orbit_net.errors import ConfigurationError
from orbit_net.model import AddressableReference, Int32Key, Int64Key, NoKey, StringKey, key_of

_PLAIN: Final = re.compile(r"[\w.~@:+=,-]*").fullmatch
_NEEDS_NO_QUOTES: Final = re.compile(r"[\w.~@:+=,-]*+/[\w.~@:+=,-]*+", re.ASCII).fullmatch


def id_of(reference: AddressableReference) -> str:
    """Return an actor's ID in the store: ``Type/text``, ``Type/#64-bit``, ``Type/##32-bit``, or ``Type``."""
    name = reference.addressable_type
    key = reference.key
    if isinstance(key, StringKey):
        text = f"{name}/{key.key}"
        return text if _NEEDS_NO_QUOTES(text) else f"{_quoted(name)}/{_quoted(key.key)}"
    name = _quoted(name)
    return name if isinstance(key, NoKey) else f"{name}/{'#' if isinstance(key, Int64Key) else '##'}{key.key}"


def id_for(actor_type: str, key: Any) -> str:
    """Return the ID of the actor that a program names. Raises :class:`ConfigurationError`."""
    if type(key) is str and actor_type and _NEEDS_NO_QUOTES(text := f"{actor_type}/{key}"):  # hot path
        return text
    return id_of(AddressableReference(actor_type, key_of(key)))


def former_id(reference: AddressableReference) -> str | None:
    """Return the other ID under which releases up to 0.14.0 may have stored an actor, or None.

    Within one process, they formatted a key that needs no quoting. So the member ``M = "m"`` of a ``(str, Enum)`` gave
    ``Stock/Size.M``. A key that has crossed the network was always its value.
    """
    formatted = getattr(reference.key, FORMATTED, None)
    if formatted is None or _quoted(str(reference.key)) != str(reference.key):
        return None
    return f"{_quoted(reference.addressable_type)}/{formatted}"


def stored_under_former_id(former: str) -> str:
    """Return why a call is refused while its actor has a record under the ID ``former``."""
    return (
        f"an earlier release has stored this actor as {former}, so it would start empty under its key's value; "
        f"pass the key {former.partition('/')[2]!r}, or move the state with 'orbit-net state show', 'put' and 'delete'"
    )


def reference_of(actor: str) -> AddressableReference:
    """Invert :func:`id_of`. Raises :class:`ValueError`."""
    quoted, slash, key = actor.partition("/")
    name = unquote(quoted, errors="surrogatepass")
    if key.startswith("#"):
        return AddressableReference(name, (Int32Key if key.startswith("##") else Int64Key)(int(key.lstrip("#"))))
    return AddressableReference(name, StringKey(unquote(key, errors="surrogatepass")) if slash else NoKey())


def actor_of(text: str) -> AddressableReference | None:
    """Return the actor that has exactly this ID, or None."""
    try:
        reference = reference_of(text)
    except (ValueError, ConfigurationError):
        return None
    return reference if id_of(reference) == text else None


def type_in(text: str) -> str | None:
    """Return the type of the actor that has exactly this ID, or None."""
    if _NEEDS_NO_QUOTES(text):  # hot path: a load checks each row
        return text.partition("/")[0] or None
    reference = actor_of(text)
    return None if reference is None else reference.addressable_type


def _quoted(text: str) -> str:
    if text.isascii() and (text.isidentifier() or _PLAIN(text)):  # hot path
        return text
    return quote(text, safe="@:+=,", errors="surrogatepass")
