"""The converter of a union. No I/O.

A JSON value may have a *tag*, which records the member of the union that the value belongs to (see :mod:`tags`). If a
value has no tag, the converter chooses the member that best fits the value's fields. If several members fit equally
well, the converter raises :class:`Ambiguous`.
"""

from __future__ import annotations

import logging
from collections import Counter
from contextlib import suppress
from datetime import datetime
from itertools import takewhile
from typing import TYPE_CHECKING, Any, Final

from orbit_net._actors.classes.encoding import tags
from orbit_net._actors.classes.encoding.classes import renamed
from orbit_net._actors.classes.encoding.conversion import (
    IGNORE_UNKNOWN,
    Mismatch,
    Visitor,
    is_same,
    unexpected,
    visiting,
    visitor,
)
from orbit_net._actors.classes.encoding.rebuilt import Rebuilt
from orbit_net._actors.classes.encoding.tags import (
    INLINE,
    MEMBER,
    UNTAGGED,
    is_reshaped,
    member_of,
    tag_of,
    tagged,
)
from orbit_net._base.strict_json import read_json, write_json

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from orbit_net._actors.classes.encoding.conversion import Converter, Layout

_log: Final = logging.getLogger("orbit_net.messaging")

_UNREADABLE: Final = object()
_SIMPLE: Final = frozenset({str, int, bool})


class Ambiguous(Mismatch):
    """A value without a tag fits several members equally well."""


def type_change(value: Any, read: Any, place: str) -> Mismatch:
    """Return the error for a value that would be read back as an equal one of another member of a union."""
    return Mismatch(
        f"the {type(value).__name__} would be read back as an equal {type(read).__name__}, because two members of "
        f"{place} have the same JSON; annotate it with only one of them"
    )


class UnionConverter:
    """Converts the values of two or more ``members``, whose classes write tags. ``stored`` is for state.

    With ``exact``, a value of another member is tagged with that member's label if it would otherwise be read as an
    equal value of another type. One that would be read as a different value is rejected, since a reader may get no
    tags. ``sent`` does the same for the values that a converter without options accepts, and rejects all others: the
    receiver needs that converter for the digest of an idempotency key.
    """

    def __init__(
        self, members: Sequence[Converter], labels: Sequence[str], names: str, *, stored: bool, exact: bool, sent: bool
    ) -> None:
        self._members = members
        self._sent = sent
        self._exact = exact
        self._tags = [MEMBER + label for label in labels]
        self._plain = {one.plain for one in takewhile(_reads_no_other_scalar, members)} - {None}
        """The types whose values are their own JSON, which no earlier member reads."""
        self._has_rivals = sum(one.plain not in _SIMPLE for one in members) > 1
        """Whether two members may be containers, whose values may differ only in the types of their items."""
        self._names = names
        self._stored = stored
        classes = [(one, one.layout) for one in members if one.layout is not None and one.layout.name]
        counts = Counter(layout.name for _, layout in classes)
        self._by_kind = {layout.kind: one for one, layout in classes}
        self._by_name = {layout.name: one for one, layout in classes if counts[layout.name] == 1}
        self._has_warned = not stored
        self._contested = {layout.kind for one, layout in classes if any(_may_read(other, one) for other in members)}
        """The classes whose JSON might be taken for another member's."""

    def encode(self, value: Any) -> Any:
        """Return the JSON of a value."""
        member = self._by_kind.get(type(value))
        if member is None and type(value) in self._plain:
            return value
        if member is None and self._exact:
            return self._encode_exactly(value)
        written = self._encode_first(value) if member is None else member.encode(value)
        layout = None if member is None else member.layout
        if layout is None or layout.name not in self._by_name or tag_of(written) is None:
            # Without its zone, a time in the hour that the clocks repeat equals no other.
            read = self._read(written if self._stored or isinstance(value, datetime) else _untagged(written))
            if not (read == value or is_same(read, value)):
                raise self._misread(value)
            if self._sent and member is None and not is_same(read, value):
                return self._encode_exactly(value)
        elif layout.kind in self._contested and not self._reads_as_class(_untagged(written), layout.kind):
            # Readers that get no tags must not take it for the other member.
            if isinstance(written, dict):
                written[INLINE] = layout.name
            elif not self._stored:
                raise self._misread(value)
        return written

    def _encode_first(self, value: Any) -> Any:
        for member in self._members:
            if (
                member.plain in _SIMPLE and value is not None and not isinstance(value, member.plain)
            ):  # faster than its error
                continue
            try:
                return member.encode(value)
            except Mismatch:
                continue
        raise unexpected(self._names, value)

    def _encode_exactly(self, value: Any) -> Any:
        """Write a value as the member that has its types, or else as the first one that converts it to an equal one."""
        written = self._as_read(self._encode_first, value)
        read = self._read(written)
        if (type(read) is type(value) and not self._has_rivals and read == value) or is_same(read, value):
            return written
        first, is_equal, equal = written, read == value, []
        for member, tag in zip(self._members, self._tags, strict=True):
            with suppress(Mismatch):
                written = self._as_read(member.encode, value)
                meant = visiting(IGNORE_UNKNOWN, member.decode, written)
                if is_same(meant, value):
                    equal = [(written, meant, tag)]
                    break
                if meant == value:
                    equal.append((written, meant, tag))
        for written, meant, tag in equal[:1]:
            if is_same(read := self._read(written), meant):
                return written
            if read == value and is_same(self._read(labelled := tagged(written, tag)), meant):
                return labelled
        if is_equal:  # no tag keeps its type: a boolean takes none, and a tuple has its own
            if any(is_same(meant, value) for _, meant, _ in equal):
                raise type_change(value, self._read(first), self._names)
            return first
        raise self._misread(value)

    def _as_read(self, encode: Callable[[Any], Any], value: Any) -> Any:
        """Return a value's JSON as it will be read. ``Any`` leaves an instance of a subclass in it."""
        before = tags.latest[0]
        written = encode(value)
        if self._exact and tags.latest[0] is before:  # an exact converter notes such an instance
            return written
        return tags.with_tags(_untagged(written), tags.tags_of(written, tuples=self._exact))

    def _misread(self, value: Any) -> Mismatch:
        return Mismatch(f"the {type(value).__name__} would be read as another member of {self._names}")

    def _read(self, written: Any) -> Any:
        try:
            if visitor.get() is None:  # so there are no unknown fields, and one pass is enough
                return self.decode(written)
            return visiting(IGNORE_UNKNOWN, self.decode, written)
        except Ambiguous:
            return _UNREADABLE
        except Mismatch:
            if tag_of(written) is None:
                raise
            return _UNREADABLE  # a key of a dictionary is taken for a class name

    def _reads_as_class(self, written: Any, kind: type) -> bool:
        """Return whether ``kind`` is both the first member that fits, which 0.2.0 reads, and the only best one."""
        try:
            fits = visiting(None, self._fits, written)
            return not fits or (type(fits[0][1]) is kind and self._best(fits, written) is fits[0])
        except Ambiguous:
            return False

    def decode(self, value: Any) -> Any:
        """Return the value of the tagged member, or else of the member that fits best."""
        if type(value) in self._plain:
            return value
        tag = None if isinstance(value, str) else tag_of(value)
        member = self._by_name.get(tag or "")
        if member is not None and not (is_reshaped(value) and _was_converted(member, value.fields, value)):
            return member.decode(value)
        if type(value) in UNTAGGED and (label := member_of(value)):
            value, tag = UNTAGGED[type(value)](value), None
            if label in self._tags:
                with suppress(Mismatch):  # an upgrade step has changed its items
                    return self._members[self._tags.index(label)].decode(value)
        # A member that lacks some of the fields is the last resort.
        fits = self._fits(value) if visitor.get() is None else visiting(None, self._fits, value)
        if not fits and visitor.get() is not None:
            fits = visiting(IGNORE_UNKNOWN, self._fits, value)
        if not fits and member is None:
            raise unexpected(self._names, value) if tag is None else renamed(tag, self._names)
        try:
            if fits:
                member, decoded = self._best(fits, value)
                if isinstance(value, Rebuilt):
                    self._check_origins(value, member)
                if self._by_name.get(tag or "", member) is not member and not self._has_warned:
                    self._has_warned = True
                    text = "an upgrade step has given a stored %s the fields of %s, so it is read as that class"
                    _log.warning(text, tag, type(decoded).__name__)
                if len(fits) > 1 and not self._has_warned and fits[1][0].layout is not None:
                    self._has_warned = True
                    text = "a stored value without a class name fits several members of %s, and is read as %s"
                    _log.warning(text, self._names, type(decoded).__name__)
                if visitor.get() is None:
                    return decoded
        except Ambiguous:
            if tag not in self._by_name:
                raise
        assert member is not None
        return member.decode(value)

    def _check_origins(self, value: Rebuilt, chosen: Converter) -> None:
        """Raise :class:`Ambiguous` if a value that an upgrade step has built may be of another member."""
        for tag, fields in sorted(value.origins):
            former = self._by_name.get(tag, chosen)
            if former is not chosen and _can_read(former, value) and not _was_converted(former, fields, value):
                raise Ambiguous(
                    f"an upgrade step has built it without a class name, and it may have been a {tag}; "
                    f'change the stored value in place, or copy its field "{INLINE}"'
                )

    def _fits(self, value: Any) -> list[tuple[Converter, Any]]:
        """Return the members that can read a value, each with its result, up to the first that has no fixed fields."""
        fits = []
        for member in self._members:
            if member.plain in _SIMPLE and value is not None and not isinstance(value, member.plain):
                continue
            try:
                fits.append((member, member.decode(value)))
            except Ambiguous:
                raise
            except Mismatch:
                continue
            if member.layout is None or member.layout.fields is None:
                break
        return fits

    def _best(self, fits: list[tuple[Converter, Any]], value: Any) -> tuple[Converter, Any]:
        """Choose the member with exactly the value's fields, or the only one that fits."""
        fixed = [(fit, layout) for fit in fits if (layout := fit[0].layout) and layout.fields is not None]
        exact = [(fit, layout) for fit, layout in fixed if _is_exact(layout, value)]
        # A caller without the classes may leave out defaults, and gets the first member that fits.
        best = exact or (fixed if self._stored else fixed[:1])
        if len(best) > 1:
            names = " and ".join(layout.kind.__name__ for _, layout in best)
            advice = f'name its class in the field "{INLINE}"' + (" in an upgrade step" if self._stored else "")
            raise Ambiguous(f"it fits both {names}; {advice}")
        return best[0][0] if best else fits[0]


def _reads_no_other_scalar(member: Converter) -> bool:
    return member.plain in _SIMPLE or (member.layout is not None and member.layout.fields is not None)


def _can_read(member: Converter, value: Any, active: Visitor | None = IGNORE_UNKNOWN) -> bool:
    try:
        visiting(active, member.decode, value)
    except Mismatch:
        return False
    return True


def _was_converted(member: Converter, before: Collection[str], value: Any) -> bool:
    """Return whether an upgrade step has added a field that a member lacks, or removed one that it requires."""
    if member.layout is None or not isinstance(value, dict):
        return False
    if member.layout.fields is None:  # a message
        return value.keys() != set(before) and not _can_read(member, value, None)
    fields = set(member.layout.fields)
    has_lost = not fields.intersection(before) <= value.keys()
    return not value.keys() <= {*fields, *before} or (has_lost and not _can_read(member, value))


def _is_exact(layout: Layout, value: Any) -> bool:
    fields = layout.fields or ()
    return value.keys() == set(fields) if isinstance(value, dict) else len(value) == len(fields)


def _may_read(reader: Converter, writer: Converter) -> bool:
    """Return whether one member might accept the JSON of another, which is a class."""
    if reader is writer or reader.plain is not None:
        return False
    mine, other = reader.layout, writer.layout
    if mine is None or other is None or mine.fields is None or other.fields is None:
        return True
    return issubclass(other.kind, tuple) or set(other.fields) <= set(mine.fields)


def _untagged(written: Any) -> Any:
    try:
        return read_json(write_json(written))
    except ValueError as error:
        raise Mismatch(str(error)) from None
