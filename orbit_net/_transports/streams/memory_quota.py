"""The memory quota for unanswered actor invocations: size estimates, and fair sharing among peers. No I/O."""

from __future__ import annotations

import re
from sys import getsizeof
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

if TYPE_CHECKING:
    from orbit_net.model import Invocation


_REQUEST_OVERHEAD: Final = 4_096
"""Fixed bytes per request: about 850 of overhead, and up to 2,900 for small arguments."""
_CALLER: Final = 256
"""Bytes per listed caller or trace context pair, in addition to its text."""
_SMALL: Final = 64
"""Maximum characters of arguments that count as small."""

# On CPython, parsed JSON takes this many bytes per character: ``[[0],[0],`` 24, ``{"":[]},`` 31, ``[[[[]]]],`` 36,
# numbers 3 to 9, long strings 2. The estimate is never lower, and about twice as high for typical records. On PyPy most
# take less, but very long integers and objects with unique keys take up to three times as much.
_VALUE: Final = 36
"""Bytes of a number and its list slot."""
_LIST: Final = 88
_OBJECT: Final = 144
_MEMBER: Final = 40
"""Bytes of a dict entry, including growth."""
_QUOTE: Final = 28
"""Half of a string object's overhead."""

_STRING: Final = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"?', re.DOTALL)
"""A JSON string. An unterminated one matches to the end of the text, which avoids quadratic rescanning."""
_LONG: Final = 64
"""The average characters per quote above which a text counts as having long strings."""


def footprint(invocation: Invocation, size: int, *, precise: bool = False) -> int:
    """Return an upper bound for the memory of an invocation that arrived in a message of ``size`` bytes.

    The bound covers the parsed arguments. The estimate takes 2 ms per million characters. ``precise`` ignores
    punctuation inside long strings, and takes two to three times as long.
    """
    text = invocation.arguments
    size += _REQUEST_OVERHEAD
    if invocation.callers:
        size += _CALLER * len(invocation.callers)
    if invocation.context:
        size += _CALLER * len(invocation.context)
    if len(text) <= _SMALL:
        return size
    # One wide character widens the whole string (PEP 393), and its size shows that without a scan.
    characters = len(text)
    width = getsizeof(text, 0) // characters or _utf8_width(text)
    values = _values(text)
    # Stripping many short strings is slow and gains little, and so does stripping when the estimate is already low.
    if precise and values > characters // _LONG and text.count('"') * _LONG < characters:
        values = _values(_STRING.sub('""', text))
    # The text exists twice, raw and as parsed strings. ``size`` already includes one byte per character.
    return size + (2 * width - 1) * characters + values


def _utf8_width(text: str) -> int:
    """Return the average UTF-8 bytes per character, rounded up. PyPy stores strings so and reports no sizes."""
    return -(-len(text.encode(errors="surrogatepass")) // len(text))


def _values(text: str) -> int:
    """Estimate the overhead of the parsed values, excluding their characters."""
    count = text.count
    size = _VALUE * count(",") + _LIST * count("[") + _QUOTE * count('"')
    return size + _OBJECT * count("{") + _MEMBER * count(":")


MOST_UNANSWERED: Final = 536_870_912
"""The default quota for all peers together: 512 MiB, or about 100,000 small requests."""

_OF_CLIENTS: Final = 4
"""Clients together get a quarter of the quota, so that nodes can always reach each other."""

_CLIENT: Final = 5
"""A client may hold a fifth of the clients' free quota: 21 MiB, or 5,000 small requests, if it is alone."""

_NODE: Final = 3
"""A node may hold a third of the free quota: 128 MiB if it is alone, more than its link has in flight."""

_STREAM: Final = 4
"""One stream may hold four fifths of its peer's share, which leaves some for the peer's other streams."""

_STALLED: Final = 8
"""The responses of peers that have stopped reading may keep an eighth of the quota: 64 MiB."""

_MAX_RESPONSES: Final = 1_073_741_824
"""The least limit on all unsent responses: 1 GiB, which holds 256 results of the default ``max_message``."""

MIN_SHARE: Final = 65_536
"""Bytes that every peer may hold, however little is free. The connection limit bounds the total."""


class Budget:
    """A quota of ``limit`` bytes for the requests that this node has received and not answered.

    Each peer may hold a fraction of what is free, so a greedy peer always leaves capacity for later ones (Choudhury and
    Hahne, *Dynamic queue length thresholds for shared-memory packet switches*, 1998).

    Unsent responses are counted separately, so a peer that does not read them takes nothing from the requests of other
    streams. :mod:`.backlog` has their rules.
    """

    __slots__ = ("_allowances", "clients", "limit", "max_responses", "max_stalled", "requests", "responses")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.max_responses = max(limit, _MAX_RESPONSES)
        self.max_stalled = limit // _STALLED
        self.requests = 0
        self.responses = 0
        self.clients = 0
        """The bytes of the requests of clients, as opposed to nodes."""
        self._allowances: WeakValueDictionary[tuple[str, bool], Allowance] = WeakValueDictionary()

    @property
    def held(self) -> int:
        """The bytes of all requests and responses."""
        return self.requests + self.responses

    @property
    def max_backlog(self) -> int:
        """The bytes of unsent responses above which a stream stops reading: a client's share, by the same formula."""
        return max(MIN_SHARE, (self.limit // _OF_CLIENTS - self.responses) // _CLIENT)

    def allowance(self, peer: str, *, client: bool) -> Allowance:
        """Return a peer's allowance. It is discarded with the peer's last stream and request."""
        found = self._allowances.get((peer, client))
        if found is None:
            found = self._allowances[peer, client] = Allowance(self, client=client)
        return found

    def __repr__(self) -> str:
        return f"<Budget of {self.limit} bytes, {self.held} held by {len(self._allowances)} peers>"


class Allowance:
    """One peer's share of a :class:`Budget`, across all its streams."""

    __slots__ = ("__weakref__", "_budget", "_client", "held")

    def __init__(self, budget: Budget, *, client: bool) -> None:
        self._budget = budget
        self._client = client
        self.held = 0

    @property
    def most(self) -> int:
        """The bytes that the peer may hold if no other peer holds any."""
        limit = self._budget.limit
        return max(MIN_SHARE, limit // _OF_CLIENTS // (_CLIENT + 1) if self._client else limit // (_NODE + 1))

    @property
    def room(self) -> int:
        """The approximate further bytes that the peer may hold."""
        return self._left(0)

    def _left(self, size: int) -> int:
        """Return the bytes left after a request of ``size`` bytes. It is negative if the request does not fit."""
        budget, held = self._budget, self.held + size
        if self._client:
            left = (budget.limit // _OF_CLIENTS - budget.clients - size) // _CLIENT - held
        else:
            left = (budget.limit - budget.requests - size) // _NODE - held
        return left if left >= 0 or held > MIN_SHARE else MIN_SHARE - held

    def take(self, size: int, held: int) -> bool:
        """Charge a request of ``size`` bytes if it fits. ``held`` is what its stream already holds."""
        left = self._left(size)
        if left < 0 or (held > _STREAM * left and self.held + size > MIN_SHARE):
            return False
        self.held += size
        self._budget.requests += size
        if self._client:
            self._budget.clients += size
        return True

    def give(self, size: int) -> None:
        """Release ``size`` bytes."""
        self.held -= size
        self._budget.requests -= size
        if self._client:
            self._budget.clients -= size

    def __repr__(self) -> str:
        return f"<Allowance, {self.held} bytes held, {self.room} more>"
