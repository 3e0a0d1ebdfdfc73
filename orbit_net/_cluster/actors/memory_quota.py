"""How much memory the questions of others may take until they are answered, and how it is shared. Pure."""

from __future__ import annotations

import re
from sys import getsizeof
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

if TYPE_CHECKING:
    from orbit_net.model import Invocation


_QUESTION: Final = 4_096
"""Bytes of a question beside its text: it takes 850, and small arguments up to 2,900."""
_CALLER: Final = 256
"""Bytes of an actor that waits for it, beside its name; a pair of observers takes less, beside its text."""
_SMALL: Final = 64
"""Characters of small arguments."""

# Measured with CPython: ``[[0],[0],`` takes 24 bytes for each of its characters, ``{"":[]},`` 31, ``[[[[]]]],`` 36,
# numbers 3 to 9, long texts 2. What is counted here is never less, and for records of everyday twice as much. On PyPy
# most take less; integers of many digits, and objects of which each has names of its own, up to three times as much.
_VALUE: Final = 36
"""Bytes of a number and of its place in a list."""
_LIST: Final = 88
_OBJECT: Final = 144
_MEMBER: Final = 40
"""Bytes of a place in an object, while that grows."""
_QUOTE: Final = 28
"""Half of what a text takes beside its characters."""

_STRING: Final = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"?', re.DOTALL)
"""A string of JSON. One that does not end goes on to the end of the text, or each quote in it would be tried anew."""
_LONG: Final = 64
"""Characters between two quotes, on average."""


def footprint(invocation: Invocation, size: int, *, precise: bool = False) -> int:
    """Return how many bytes an unanswered invocation takes at most, which came in a message of ``size`` bytes.

    That is so while its method runs; before, its arguments are text. A million characters take 2 ms. ``precise`` looks
    through long strings for what only seems to be values there, and takes two or three times as long.
    """
    text = invocation.arguments
    size += _QUESTION
    if invocation.callers:
        size += _CALLER * len(invocation.callers)
    if invocation.context:
        size += _CALLER * len(invocation.context)
    if len(text) <= _SMALL:
        return size
    # One wide character makes all of them wide, and only Python knows without a look at each (PEP 393).
    characters = len(text)
    width = getsizeof(text, 0) // characters or _utf8_width(text)
    values = _values(text)
    # Many short strings would take ten times as long, and hide little; and where little was counted, none do.
    if precise and values > characters // _LONG and text.count('"') * _LONG < characters:
        values = _values(_STRING.sub('""', text))
    # The text is there twice, as such and in its strings; once with a byte for each character is in the message.
    return size + (2 * width - 1) * characters + values


def _utf8_width(text: str) -> int:
    """Return the bytes of a character, rounded up, where Python tells no sizes: PyPy keeps texts in UTF-8."""
    return -(-len(text.encode(errors="surrogatepass")) // len(text))


def _values(text: str) -> int:
    """Return what the values take beside their characters."""
    count = text.count
    size = _VALUE * count(",") + _LIST * count("[") + _QUOTE * count('"')
    return size + _OBJECT * count("{") + _MEMBER * count(":")


MOST_UNANSWERED: Final = 536_870_912
"""Bytes of all questions of others together: 512 MiB, which is a hundred thousand small ones."""

_OF_CLIENTS: Final = 4
"""All clients together have this part of it, so that the nodes of a cluster can always talk to each other."""

_CLIENT: Final = 5
"""A client may have this part of what it leaves to others: 21 MiB when it is alone, or 5,000 small questions."""

_NODE: Final = 3
"""The same for a node: 128 MiB, more than its link sends at once."""

_STREAM: Final = 4
"""One stream may have four fifths of what its peer may, so that the peer's other streams are not left out."""

_VALUES: Final = 3
"""Answers may take so many times as much as questions: their methods have run, and cannot be asked to wait."""

_LEAST: Final = 65_536
"""Bytes that everybody may have, however little is left: there are not many more peers than connections."""


class Budget:
    """``limit`` bytes for what others have asked and this node has not answered.

    Each peer may have a part of what it leaves free. So whoever is greedy leaves room for those who come after it, and
    nothing need be known of who will come (Choudhury and Hahne, *Dynamic queue length thresholds for shared-memory
    packet switches*, 1998).
    """

    __slots__ = ("_allowances", "clients", "held", "limit")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.held = 0
        self.clients = 0
        """What of it clients hold, and not nodes."""
        self._allowances: WeakValueDictionary[tuple[str, bool], Allowance] = WeakValueDictionary()

    def allowance(self, peer: str, *, client: bool) -> Allowance:
        """Return what the peer of that name has; it is forgotten with the last stream and the last question."""
        found = self._allowances.get((peer, client))
        if found is None:
            found = self._allowances[peer, client] = Allowance(self, client=client)
        return found

    def __repr__(self) -> str:
        return f"<Budget of {self.limit} bytes, {self.held} held by {len(self._allowances)} peers>"


class Allowance:
    """What one peer has of a budget, by all its streams."""

    __slots__ = ("__weakref__", "_budget", "_client", "held")

    def __init__(self, budget: Budget, *, client: bool) -> None:
        self._budget = budget
        self._client = client
        self.held = 0

    @property
    def most(self) -> int:
        """Bytes that the peer may have when nobody else has any."""
        limit = self._budget.limit
        return max(_LEAST, limit // _OF_CLIENTS // (_CLIENT + 1) if self._client else limit // (_NODE + 1))

    @property
    def room(self) -> int:
        """Bytes that the peer may have beside what it has, about."""
        return self._left(0)

    def _left(self, size: int) -> int:
        """Return what the peer may have beyond a question of ``size`` bytes: less than nothing for one too many."""
        budget, held = self._budget, self.held + size
        if self._client:
            left = (budget.limit // _OF_CLIENTS - budget.clients - size) // _CLIENT - held
        else:
            left = (budget.limit - budget.held - size) // _NODE - held
        return left if left >= 0 or held > _LEAST else _LEAST - held

    def take(self, size: int, held: int) -> bool:
        """Have a question take ``size`` bytes, if there is room; ``held`` is what its stream has already."""
        left = self._left(size)
        if left < 0 or (held > _STREAM * left and self.held + size > _LEAST):
            return False
        self.held += size
        self._budget.held += size
        if self._client:
            self._budget.clients += size
        return True

    def keep(self, size: int) -> bool:
        """Have an answer take ``size`` bytes until it is sent, if there is room."""
        held = self.held + size
        if held > _LEAST and (self._left(size) + held) * _VALUES < held:
            return False
        self.give(-size)
        return True

    def give(self, size: int) -> None:
        """Take back what a question or an answer had."""
        self.held -= size
        self._budget.held -= size
        if self._client:
            self._budget.clients -= size

    def __repr__(self) -> str:
        return f"<Allowance, {self.held} bytes held, {self.room} more>"
