"""Turns the idempotency key of an actor's call into one of the Raft group. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._actors.classes.encoding.conversion import visiting
from orbit_net._actors.classes.encoding.unknown_fields import UnknownFields
from orbit_net._actors.classes.records.fingerprint import Fingerprint
from orbit_net._actors.classes.turn import tagged
from orbit_net._actors.state.ids import id_of
from orbit_net._transports.common.idempotency import ACTOR_KEYS, DEFAULT_TTL, IdempotencyKey
from orbit_net.errors import Overloaded

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._actors.classes.actor_class import ActorClass
    from orbit_net._actors.classes.header import Header
    from orbit_net._actors.replicated.voters import VoterCode
    from orbit_net.model import AddressableReference


class CallKeys:
    """The keys of the calls that a member with ``classes`` receives."""

    def __init__(self, classes: Mapping[str, ActorClass], voters: VoterCode) -> None:
        self._classes = classes
        self._voters = voters

    def key_of(self, reference: AddressableReference, method: str, arguments: str, header: Header) -> IdempotencyKey:
        """Return the key of a call that has one. Raises :class:`Overloaded` if only another voter can compute it."""
        name = f"{ACTOR_KEYS}{id_of(reference)} {header.key}"  # no ID has a space
        found = self._fingerprint(reference, method, arguments, header)
        if found is None:  # the call will fail, and so leave the key unused
            return IdempotencyKey(name, "", DEFAULT_TTL)
        if not found.digests:  # the arguments have only one form
            return IdempotencyKey(name, found.canonical, DEFAULT_TTL)
        # Which digest stays the same depends on the classes of the two nodes that get a call and its repetition.
        digests = found.digests.split()
        first = digests[-1] if header.origin else found.canonical  # a leader of 0.14.0 compares only this one
        further = sorted({found.request, *digests} - {first})
        return IdempotencyKey(name, first, DEFAULT_TTL, " ".join(further))

    def _fingerprint(self, reference: AddressableReference, name: str, text: str, header: Header) -> Fingerprint | None:
        """Return a call's digests, or None if it is invalid. Raises :class:`Overloaded` if another voter may differ."""
        actor_type = reference.addressable_type
        try:
            actor_class = self._classes[actor_type]
            sent: Any = tagged(*actor_class.bind(name, text), header.tags)
            method = actor_class.definition.method(name)
            unknown = UnknownFields()
            arguments = visiting(unknown, method.decode, *sent)
            kept = unknown if unknown.keeps_unknown() else None
            return Fingerprint(method, sent, arguments, kept, header.origin)
        except Exception:  # noqa: BLE001 - with the same code, the leader reports the cause
            if self._voters.has_other_code(actor_type):
                reason = f"{reference}.{name} was not run: with a key, it needs a node with its code"
                raise Overloaded(reason) from None
            return None
