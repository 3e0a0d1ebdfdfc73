"""The ring hash load balancing policy: consistent hashing (gRFC A42, A76).

Its hash is XXH64 in every gRPC implementation (*xxhash_spec.md*, "XXH64 algorithm description").
"""

from __future__ import annotations

import math
import struct
from array import array
from bisect import bisect_left
from itertools import chain
from typing import TYPE_CHECKING, Final, Generic

from orbit_net._rpc.client.balancer.policies.policy import CandidateT, Policy
from orbit_net._rpc.client.connectivity import Connectivity

if TYPE_CHECKING:
    from collections.abc import Container, Iterator, Mapping, Sequence
    from random import Random

    from orbit_net._rpc.client.balancer.config import RingHash
    from orbit_net._rpc.client.balancer.policies.policy import Candidate, PickInfo


_MAX_SKIP = 64
"""The number of ring entries searched past a newly failed backend, until the picker is rebuilt."""
_MASK: Final = 0xFFFF_FFFF_FFFF_FFFF
_P1: Final = 0x9E37_79B1_85EB_CA87
_P2: Final = 0xC2B2_AE3D_27D4_EB4F
_P3: Final = 0x1656_67B1_9E37_79F9
_P4: Final = 0x85EB_CA77_C2B2_AE63
_P5: Final = 0x27D4_EB2F_1656_67C5

_lanes = struct.Struct("<4Q").unpack_from


class Ring:
    """A hash ring with O(log n) lookup (gRFC A42, "Ring Creation"). ``places`` are sorted (hash, host index) pairs."""

    __slots__ = ("_hashes", "_hosts")

    def __init__(self, places: Sequence[tuple[int, int]]) -> None:
        self._hashes = array("Q", [place for place, _ in places])
        self._hosts = array("L", [number for _, number in places])

    @classmethod
    def of(cls, hosts: Sequence[tuple[str, float]], *, smallest: int, largest: int, places: int | None = None) -> Ring:
        """Build a ring from (name, positive weight) pairs, with entries in proportion to the weights.

        By default it has between ``smallest`` and ``largest`` entries, as in the gRFC. With ``places``, each host gets
        that many per unit of weight regardless of the others, so removing a host moves only its own keys.
        """
        weights = [weight for _, weight in hosts]
        counts = _scaled(weights, smallest, largest) if places is None else _steady(weights, places, largest)
        return cls(
            sorted(
                (xxh64(f"{name}_{place}".encode()), number)
                for number, ((name, _), count) in enumerate(zip(hosts, counts, strict=True))
                for place in range(count)
            )
        )

    def __len__(self) -> int:
        return len(self._hashes)

    def find(self, value: int) -> int:
        """Return the host of the first entry at or after ``value``. Raises IndexError if the ring is empty."""
        at = bisect_left(self._hashes, value)
        return self._hosts[at if at < len(self._hosts) else 0]

    def following(self, value: int, limit: int) -> Iterator[int]:
        """Yield the hosts of up to ``limit`` entries after that of :meth:`find`, wrapping around."""
        hosts = self._hosts
        at = bisect_left(self._hashes, value)
        for offset in range(1, min(limit, len(hosts) - 1) + 1):
            yield hosts[(at + offset) % len(hosts)]

    def only(self, numbers: Container[int]) -> Ring:
        """Return a ring with only the entries of these hosts."""
        every = zip(self._hashes, self._hosts, strict=True)
        return Ring([(place, number) for place, number in every if number in numbers])

    def share(self, number: int) -> float:
        """Return the fraction of the hash space that a host owns."""
        hashes, hosts = self._hashes, self._hosts
        owned = sum(
            # An entry owns the range since its predecessor; a sole entry owns everything.
            (place - hashes[at - 1]) % (1 << 64) or (1 << 64) * (len(hashes) == 1)
            for at, place in enumerate(hashes)
            if hosts[at] == number
        )
        return owned / (1 << 64)


def _scaled(weights: Sequence[float], smallest: int, largest: int) -> list[int]:
    """Return each host's number of entries, scaled so that the lightest gets a whole number (gRFC A42)."""
    total = math.fsum(weights)
    lightest = min(weights) / total
    scale = min(math.ceil(lightest * smallest) / lightest, float(largest))
    counts, target, made = [], 0.0, 0
    for weight in weights:
        target += scale * weight / total
        # Tolerate floating-point error in the running sum.
        counts.append(max(0, math.ceil(target - 1e-9) - made))
        made += counts[-1]
    return counts


def _steady(weights: Sequence[float], places: int, largest: int) -> list[int]:
    """Return each host's number of entries from its own weight, halving all until the ring fits ``largest``."""
    scale, largest = float(places), max(largest, len(weights))
    while True:
        counts = [max(1, round(scale * weight)) for weight in weights]
        if sum(counts) <= largest:
            return counts
        scale /= 2


class RingHashPicker(Generic[CandidateT]):
    """Picks the backend whose ring entry follows the call's hash.

    ``live`` is the possibly empty ring of the backends that were not failing. Unlike other pickers this one reads
    current states, because it may pick an IDLE backend, which then connects.
    """

    __slots__ = ("_any_ready", "_backends", "_connecting", "_header", "_live", "_random")

    def __init__(self, backends: Sequence[CandidateT], live: Ring, header: bytes | None, random: Random) -> None:
        self._backends = backends
        self._live = live
        self._header = header
        self._random = random
        states = {backend.state for backend in backends}
        self._any_ready = Connectivity.READY in states
        self._connecting = Connectivity.CONNECTING in states

    def pick(self, call: PickInfo) -> CandidateT | None:
        """Return the key's backend, or the next one on the ring that is not failing."""
        live = self._live
        if not live:
            return None
        value = self._hash(call)
        if value is None:
            return self._pick_any()
        backend = self._backends[live.find(value)]
        if backend.state is Connectivity.READY:
            return backend
        if backend.state is Connectivity.TRANSIENT_FAILURE:  # it failed after this picker was built
            near = map(self._backends.__getitem__, live.following(value, _MAX_SKIP))
            backend = next((one for one in near if one.state is not Connectivity.TRANSIENT_FAILURE), backend)
        return backend if _may_take(backend) else None

    def _pick_any(self) -> CandidateT | None:
        """Return the first READY backend after a random position, for a call without a key (gRFC A76).

        An IDLE backend on the way is asked to connect, but only while no other one is connecting.
        """
        live, value = self._live, self._random.getrandbits(64)
        for number in chain((live.find(value),), live.following(value, len(live))):
            backend = self._backends[number]
            if backend.state is Connectivity.READY:
                return backend
            if backend.state is Connectivity.IDLE and not self._connecting:
                self._connecting = True
                backend.connect()
            if self._connecting and not self._any_ready:
                break
        return None

    def _hash(self, call: PickInfo) -> int | None:
        """Return the call's position on the ring; None if it has no key.

        gRFC A76, "Request Hash Key": several values of the header count as one, joined by commas.
        """
        if call.hash_key is not None:
            return xxh64(call.hash_key)
        if self._header is not None:
            values = [value for name, value in call.fields if name == self._header]
            if values:
                return xxh64(b",".join(values))
        return None


def aggregate_ring(counts: Mapping[Connectivity, int]) -> Connectivity:
    """Return the state for ring hash, where two failing backends and none READY are a failure (gRFC A42)."""
    failing, connecting = counts.get(Connectivity.TRANSIENT_FAILURE, 0), counts.get(Connectivity.CONNECTING, 0)
    if counts.get(Connectivity.READY):
        return Connectivity.READY
    if failing >= 2:
        return Connectivity.TRANSIENT_FAILURE
    # One failure among several backends is not yet the channel's, since picks skip that backend.
    if connecting or (failing == 1 and sum(counts.values()) > 1):
        return Connectivity.CONNECTING
    return Connectivity.IDLE if counts.get(Connectivity.IDLE) else Connectivity.TRANSIENT_FAILURE


class RingHashPolicy(Policy[CandidateT]):
    """The ``ring_hash`` policy: calls with the same key go to the same backend."""

    name = "ring_hash"
    lazy = True

    def __init__(self, settings: RingHash, random: Random) -> None:
        self._settings = settings
        self._header = None if settings.header is None else settings.header.encode()
        self._random = random
        self._backends: Sequence[CandidateT] = ()
        self._hosts: list[tuple[str, float]] = []
        self._ring = Ring(())

    def update_backends(self, backends: Sequence[CandidateT]) -> None:
        """Build the ring, unless the backends' names and weights are unchanged."""
        settings = self._settings
        # Sort, so that the ring does not depend on the resolver's order.
        self._backends = sorted(backends, key=_ring_key)
        hosts = [(_ring_key(backend), backend.endpoint.weight) for backend in self._backends]
        if hosts == self._hosts:
            return
        self._hosts = hosts
        smallest, largest, places = settings.min_ring_size, settings.max_ring_size, settings.places
        self._ring = Ring.of(hosts, smallest=smallest, largest=largest, places=places) if hosts else Ring(())

    def update_state(self, ready: Sequence[CandidateT], now: float) -> RingHashPicker[CandidateT]:
        """Return a picker whose ring excludes the failing backends."""
        # Skip failing backends, but not idle or connecting ones (gRFC A42, "Picker Behavior"), or a new channel's calls
        # would all go to the first to connect. Filtering here keeps picks fast when many backends fail.
        failing = Connectivity.TRANSIENT_FAILURE
        live = {number for number, backend in enumerate(self._backends) if backend.state is not failing}
        ring = self._ring if len(live) == len(self._backends) else self._ring.only(live)
        return RingHashPicker(self._backends, ring, self._header, self._random)

    def aggregate(self, counts: Mapping[Connectivity, int]) -> Connectivity:
        """Return the channel's state by the rules of gRFC A42."""
        return aggregate_ring(counts)


def _may_take(backend: Candidate) -> bool:
    """Return whether a call may be handed to a backend that need not be READY.

    Not while its first health response is pending: its subchannel would start the call immediately (gRFC A17).
    """
    return backend.state is not Connectivity.TRANSIENT_FAILURE and not backend.health_pending


def _ring_key(backend: Candidate) -> str:
    """Return a backend's identity on the ring: the resolver's hash key (gRFC A76), else its address."""
    return backend.endpoint.hash_key or backend.name


def _left(value: int, bits: int) -> int:
    return (value << bits | value >> (64 - bits)) & _MASK


def _round(accumulator: int, lane: int) -> int:
    return _left((accumulator + lane * _P2) & _MASK, 31) * _P1 & _MASK


def _merge(accumulator: int, value: int) -> int:
    return ((accumulator ^ _round(0, value)) * _P1 + _P4) & _MASK


def xxh64(data: bytes, seed: int = 0) -> int:
    """Return the 64-bit hash of ``data``."""
    size, at = len(data), 0
    # Four accumulators, for 32 bytes at a time (specification, steps 1 to 3).
    # Most keys are shorter, and begin at step 4.
    if size >= 32:
        one, two, three, four = (seed + _P1 + _P2) & _MASK, (seed + _P2) & _MASK, seed, (seed - _P1) & _MASK
        while at + 32 <= size:
            a, b, c, d = _lanes(data, at)
            one, two, three, four = _round(one, a), _round(two, b), _round(three, c), _round(four, d)
            at += 32
        value = (_left(one, 1) + _left(two, 7) + _left(three, 12) + _left(four, 18)) & _MASK
        for lane in (one, two, three, four):
            value = _merge(value, lane)
    else:
        value = (seed + _P5) & _MASK
    return _avalanche(_tail(value + size & _MASK, data[at:]))


def _tail(value: int, rest: bytes) -> int:
    at = 0
    while at + 8 <= len(rest):
        lane = int.from_bytes(rest[at : at + 8], "little")
        value = (_left(value ^ _round(0, lane), 27) * _P1 + _P4) & _MASK
        at += 8
    if at + 4 <= len(rest):
        lane = int.from_bytes(rest[at : at + 4], "little")
        value = (_left(value ^ lane * _P1 & _MASK, 23) * _P2 + _P3) & _MASK
        at += 4
    for byte in rest[at:]:
        value = _left(value ^ byte * _P5 & _MASK, 11) * _P1 & _MASK
    return value


def _avalanche(value: int) -> int:
    value = (value ^ value >> 33) * _P2 & _MASK
    value = (value ^ value >> 29) * _P3 & _MASK
    return value ^ value >> 32
