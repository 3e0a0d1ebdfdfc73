"""The IDs of actors in the state store. No I/O. IDs that start with ``#`` are the runtime's own records."""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import quote, unquote

from orbit_net.errors import ConfigurationError
from orbit_net.model import AddressableReference, Int32Key, Int64Key, NoKey, StringKey

_PLAIN: Final = re.compile(r"[\w.~@:+=,-]*").fullmatch


def id_of(reference: AddressableReference) -> str:
    """Return an actor's ID in the store: ``Type/text``, ``Type/#64-bit``, ``Type/##32-bit``, or ``Type``."""
    name, key = _quoted(reference.addressable_type), reference.key
    if isinstance(key, StringKey):
        return f"{name}/{_quoted(key.key)}"
    return name if isinstance(key, NoKey) else f"{name}/{'#' if isinstance(key, Int64Key) else '##'}{key.key}"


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


def _quoted(text: str) -> str:
    if text.isascii() and _PLAIN(text):  # hot path
        return text
    return quote(text, safe="@:+=,", errors="surrogatepass")
