"""Digests of a call's method and arguments, which show whether an idempotency key is reused for the same call.

A call and its repetition still count as the same call if a deployment has changed the method in between. For example,
the deployment may have added a parameter with a default. This module does no I/O.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from itertools import chain, combinations, islice
from typing import TYPE_CHECKING, Any, Final

from orbit_net._actors.classes.encoding.conversion import Mismatch, Visitor, visiting
from orbit_net._actors.classes.encoding.tags import inlined
from orbit_net._base.strict_json import write_sorted_json
from orbit_net._transports.common.idempotency import digest

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence
    from decimal import Decimal

    from orbit_net._actors.classes.definition import MethodDefinition
    from orbit_net._actors.classes.encoding.conversion import Layout
    from orbit_net._actors.classes.encoding.unknown_fields import UnknownFields

_GENERATED: Final = re.compile(r'"(\d{4}-\d\d-\d\dT[\d:.+\-Z]+|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12})"')
"""Timestamps and UUIDs, which a method typically makes afresh in each attempt."""
_SEARCHED: Final = 1 << 20
"""Characters that may be digested in the search for an older form of a call."""
_MAX_DIGITS: Final = 100
"""The magnitude up to which a decimal is written without an exponent."""


class _Omission(Visitor):
    """Leaves out the fields that have their default value: all of them, or those in ``only``."""

    __slots__ = ("_only", "_unknown", "omitted")

    def __init__(self, unknown: UnknownFields | None, only: Collection[tuple[type, str]] | None = None) -> None:
        self._unknown = unknown
        self._only = only
        self.omitted: dict[tuple[type, str], None] = {}

    def encoded(self, layout: Layout, value: Any, written: Any) -> None:
        if self._unknown is not None:
            self._unknown.encoded(layout, value, written)
        defaults, fields = visiting(_Omission(None), layout.defaults), layout.fields or ()
        for index, name in reversed(list(enumerate(fields))):
            key = index if isinstance(written, list) else name
            is_last = isinstance(written, dict) or index == len(written) - 1
            is_default = name in defaults and is_last and written[key] == defaults[name]
            if is_default and (self._only is None or (layout.kind, name) in self._only):
                del written[key]
                self.omitted[layout.kind, name] = None


class _Normalization(_Omission):
    """Also writes equal decimals alike. ``Decimal.normalize`` would round them to the context's precision."""

    __slots__ = ()

    def decimal_text(self, value: Decimal) -> str:
        if abs(value.adjusted()) > _MAX_DIGITS:
            return str(value)
        text = f"{value:f}" if value else "0"
        return text.rstrip("0").removesuffix(".") if "." in text else text


class Fingerprint:
    """Identifies a call by its method and arguments, whether those are positional or named.

    Attributes:
        request: The digest of all arguments and fields, as this node's classes have them.
        digests: Further digests, separated by spaces. One leaves out default values, so that it stays the same when a
            class or the method gains a default. One is of the JSON as it was sent. One has no trailing zeros in
            its decimals.
        canonical: The one without default values and trailing zeros, which a Raft group stores as the fingerprint.

    ``origin`` is given for a nested call, and is the digest of the call with the caller's key. Within the same such
    call, two nested calls are also the same if they differ only in timestamps and UUIDs.
    """

    __slots__ = (
        "_arguments",
        "_definition",
        "_omitted",
        "_size",
        "_unknown",
        "canonical",
        "digests",
        "request",
        "stable",
    )

    def __init__(
        self,
        definition: MethodDefinition,
        sent: tuple[Sequence[Any], Mapping[str, Any]],
        arguments: tuple[Sequence[Any], Mapping[str, Any]],
        unknown: UnknownFields | None,
        origin: str = "",
    ) -> None:
        self._definition = definition
        self._arguments = arguments
        self._unknown = unknown
        text = self._text(
            *(visiting(unknown, definition.encode, *arguments) if unknown else definition.encode(*arguments))
        )
        self.request = self.stable = digest(text)
        self._size = len(text)
        self._omitted: Collection[tuple[type, str]] = ()
        digests = []
        if definition.has_classes or definition.has_defaults:
            omission = _Omission(unknown)
            with suppress(Mismatch):  # without its defaults, a named tuple in a union may be ambiguous
                placed, named = visiting(omission, definition.encode, *arguments)
                text = self._text(inlined(placed), inlined(named), visiting(_Omission(None), definition.defaults))
            self.stable, self._omitted = digest(text), omission.omitted
            digests = [self.stable, digest(self._text(*sent))]
        self.canonical = self.stable
        if definition.has_decimals:
            with suppress(Mismatch):
                placed, named = visiting(_Normalization(unknown), definition.encode, *arguments)
                normal = self._text(
                    inlined(placed), inlined(named), visiting(_Normalization(None), definition.defaults)
                )
                if normal != text:
                    self.canonical = digest(normal)
                    digests.append(self.canonical)
        if origin:
            digests.append(digest(origin + _GENERATED.sub("", text)))
        self.digests = " ".join(dict.fromkeys(digests))

    def _text(self, placed: Sequence[Any], named: Mapping[str, Any], defaults: Mapping[str, Any] = {}) -> str:
        names = self._definition.positional_names
        given = {**named, **dict(zip(names, placed, strict=False))}
        if defaults:
            given = {name: one for name, one in given.items() if name not in defaults or one != defaults[name]}
        call = [self._definition.name, given, placed[len(names) :]]
        try:
            return write_sorted_json(call)
        except TypeError:  # keys of several types, in a default value without an annotation
            return json.dumps(call)

    def matches(self, request: str, digests: str) -> bool:
        """Return whether a receipt is of this call. Those of 0.2.0 have no ``digests``."""
        if not {self.request, *self.digests.split()}.isdisjoint((request, *digests.split())):
            return True
        if digests:
            return False
        # The receipt may be from before a class gained some of the fields that now have their default value.
        gained = chain.from_iterable(combinations(self._omitted, count + 1) for count in range(len(self._omitted)))
        for fields in islice(gained, min(256, 4 + _SEARCHED // self._size)):
            with suppress(Mismatch):
                arguments = visiting(_Omission(self._unknown, fields), self._definition.encode, *self._arguments)
                if digest(self._text(*arguments)) == request:
                    return True
        return False
