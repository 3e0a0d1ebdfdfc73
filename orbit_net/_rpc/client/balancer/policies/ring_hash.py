"""The ring of consistent hashing, and what goes around it (gRFC A42)."""

from __future__ import annotations

import math
from array import array
from bisect import bisect_left
from itertools import chain
from typing import TYPE_CHECKING, Generic

from orbit_net._rpc.client.balancer.aggregate import aggregate_ring
from orbit_net._rpc.client.balancer.policies.policy import CandidateT, Policy
from orbit_net._rpc.client.balancer.policies.xxhash import xxh64
from orbit_net._rpc.client.connectivity import Connectivity

if TYPE_CHECKING:
    from collections.abc import Container, Iterator, Mapping, Sequence
    from random import Random

    from orbit_net._rpc.client.balancer.config import RingHash
    from orbit_net._rpc.client.balancer.policies.policy import Candidate, PickInfo


_NEAR = 64
"""Places that a key goes on from a host that has just failed, before the ring of those that have not is made anew."""


class Ring:
    """Places of hosts in the order of their hashes (gRFC A42, "Ring Creation"); looking one up costs O(log n).

    ``places`` are hashes and numbers of hosts, in order. In a ring made :meth:`of` hosts one with twice the weight has
    twice the places. There are at least ``smallest`` and at most ``largest`` places in all, as in the gRFC; or, with
    ``places``, each host has so many times its weight, whatever others there are, so that a host that leaves moves no
    key but its own.
    """

    __slots__ = ("_hashes", "_hosts")

    def __init__(self, places: Sequence[tuple[int, int]]) -> None:
        self._hashes = array("Q", [place for place, _ in places])
        self._hosts = array("L", [number for _, number in places])

    @classmethod
    def of(cls, hosts: Sequence[tuple[str, float]], *, smallest: int, largest: int, places: int | None = None) -> Ring:
        """Return the ring of hosts, which have names and weights above 0, and are numbered as they come."""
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
        """Return the number of the host whose place is the first at or after ``value``; IndexError without any."""
        at = bisect_left(self._hashes, value)
        # Behind the last place the ring begins again with its first.
        return self._hosts[at if at < len(self._hosts) else 0]

    def following(self, value: int, limit: int) -> Iterator[int]:
        """Yield the hosts of at most ``limit`` places after that of :meth:`find`, around the ring."""
        hosts = self._hosts
        at = bisect_left(self._hashes, value)
        for offset in range(1, min(limit, len(hosts) - 1) + 1):
            yield hosts[(at + offset) % len(hosts)]

    def only(self, numbers: Container[int]) -> Ring:
        """Return the ring with the places of these hosts alone: a key goes to the first of them around the ring."""
        every = zip(self._hashes, self._hosts, strict=True)
        return Ring([(place, number) for place, number in every if number in numbers])

    def share(self, number: int) -> float:
        """Return which part of all hashes belongs to a host."""
        hashes, hosts = self._hashes, self._hosts
        owned = sum(
            # A place owns the hashes since the one before it; one that is alone is at distance 0 from itself.
            (place - hashes[at - 1]) % (1 << 64) or (1 << 64) * (len(hashes) == 1)
            for at, place in enumerate(hashes)
            if hosts[at] == number
        )
        return owned / (1 << 64)


def _scaled(weights: Sequence[float], smallest: int, largest: int) -> list[int]:
    """Return the number of places of each host so that the lightest has a whole number, as gRFC A42 has it."""
    total = math.fsum(weights)
    lightest = min(weights) / total
    scale = min(math.ceil(lightest * smallest) / lightest, float(largest))
    counts, target, made = [], 0.0, 0
    for weight in weights:
        target += scale * weight / total
        # The sum of many fractions may pass a whole number by a hair.
        counts.append(max(0, math.ceil(target - 1e-9) - made))
        made += counts[-1]
    return counts


def _steady(weights: Sequence[float], places: int, largest: int) -> list[int]:
    """Return the number of places of each host by its weight alone; all are halved while there are too many."""
    scale, largest = float(places), max(largest, len(weights))
    while True:
        counts = [max(1, round(scale * weight)) for weight in weights]
        if sum(counts) <= largest:
            return counts
        scale /= 2


class RingHashPicker(Generic[CandidateT]):
    """Picks the backend whose place follows the hash of the call.

    ``live`` is the ring of the ``backends`` that were not failing; it may be empty. Unlike other pickers this one looks
    at the states of the moment, because it also picks what is not READY: a call makes its backend connect, and waits.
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
        """Return the backend of the key, or of those after it the first that does not fail."""
        live = self._live
        if not live:
            return None
        value = self._hash(call)
        if value is None:
            return self._pick_any()
        backend = self._backends[live.find(value)]
        if backend.state is Connectivity.READY:
            return backend
        if backend.state is Connectivity.TRANSIENT_FAILURE:  # only just: the ring of the others is older
            near = map(self._backends.__getitem__, live.following(value, _NEAR))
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


class RingHashPolicy(Policy[CandidateT]):
    """``ring_hash``: calls of one key go to one backend, and a backend that leaves moves few keys."""

    name = "ring_hash"
    lazy = True

    def __init__(self, settings: RingHash, random: Random) -> None:
        self._settings = settings
        self._header = None if settings.header is None else settings.header.encode()
        self._random = random
        self._backends: Sequence[CandidateT] = ()
        self._ring = Ring(())

    def update_backends(self, backends: Sequence[CandidateT]) -> None:
        """Make their ring."""
        settings = self._settings
        # In an order of their own, lest two clients that list them differently have two rings.
        self._backends = sorted(backends, key=_place)
        hosts = [(_place(backend), backend.endpoint.weight) for backend in self._backends]
        smallest, largest, places = settings.min_ring_size, settings.max_ring_size, settings.places
        self._ring = Ring.of(hosts, smallest=smallest, largest=largest, places=places) if hosts else Ring(())

    def update_state(self, ready: Sequence[CandidateT], now: float) -> RingHashPicker[CandidateT]:
        """Take those that fail off the ring."""
        # Keys go past hosts that fail, but not past one that may yet be connected (gRFC A42, "Picker Behavior"): else
        # the first calls of a channel, which has connected to nobody, would all go to whoever answers first. They need
        # not walk past the failing: when most of many hosts fail, that would be long.
        failing = Connectivity.TRANSIENT_FAILURE
        live = {number for number, backend in enumerate(self._backends) if backend.state is not failing}
        ring = self._ring if len(live) == len(self._backends) else self._ring.only(live)
        return RingHashPicker(self._backends, ring, self._header, self._random)

    def aggregate(self, counts: Mapping[Connectivity, int]) -> Connectivity:
        """Return the state of the ring, of which two failures are one."""
        return aggregate_ring(counts)


def _may_take(backend: Candidate) -> bool:
    """Whether a call may be given to a backend that need not be READY.

    Not to one that is connected and has not said how it is: its queue would be served at once, by a server that may be
    about to say that it is not healthy (gRFC A17). The call waits for the word.
    """
    return backend.state is not Connectivity.TRANSIENT_FAILURE and not backend.health_pending


def _place(backend: Candidate) -> str:
    """Return what a backend is called on rings: the key that its resolver gave (gRFC A76), or its address."""
    return backend.endpoint.hash_key or backend.name
