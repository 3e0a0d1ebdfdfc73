"""Turns the idempotency key of an actor's call into one of the Raft group, and converts its receipt. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._actors.classes.encoding.conversion import visiting
from orbit_net._actors.classes.encoding.unknown_fields import UnknownFields
from orbit_net._actors.classes.records.fingerprint import Fingerprint
from orbit_net._actors.classes.records.receipts import KEY_RETENTION, Receipt, kept_result
from orbit_net._actors.classes.turn import tagged
from orbit_net._actors.state.ids import id_of
from orbit_net._base.strict_json import read_own_json, write_unicode_json
from orbit_net._transports.common.idempotency import ACTOR_KEYS, DEFAULT_TTL, IdempotencyKey
from orbit_net._transports.group.entries import DIGESTS
from orbit_net._transports.group.receipts import Receipt as GroupReceipt
from orbit_net._transports.group.receipts import without_result
from orbit_net.errors import Overloaded

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._actors.classes.actor_class import ActorClass
    from orbit_net._actors.classes.header import Header
    from orbit_net._actors.replicated.voters import VoterCode
    from orbit_net.model import AddressableReference


def key_name(actor: str, key: str) -> str:
    """Return the group's name for a key of the actor with this ID."""
    return f"{ACTOR_KEYS}{actor} {key}"


def read_key_name(name: str) -> tuple[str, str]:
    """Invert :func:`key_name`."""
    actor, _, key = name.removeprefix(ACTOR_KEYS).partition(" ")  # no ID has a space
    return actor, key


def record_receipt(receipt: GroupReceipt, lag: int) -> Receipt:
    """Return a receipt of a group as an actor's record has it. The group's key time is ``lag`` behind the clock."""
    text, _, digests = receipt.result.partition(DIGESTS)
    outcome = read_own_json(text) if text else None
    result = kept_result(outcome) if isinstance(outcome, str) else None  # any other stands for an evicted result
    return Receipt(int(receipt.expires) - KEY_RETENTION + lag, receipt.fingerprint, result, None, digests)


def group_receipt(name: str, receipt: Receipt) -> GroupReceipt:
    """Return a receipt of an actor's record for the key ``name`` of a new group, whose key time has no lag."""
    # That of a nested call has all its digests in the note, or none if 0.2.0 has stored it.
    first, *further = f"{receipt.request} {receipt.note}".split() or [""]
    result = write_unicode_json(receipt.result)
    if further:
        result += DIGESTS + " ".join(further)
    if receipt.result is None:
        result = without_result(name, result)
    return GroupReceipt(first, receipt.at + DEFAULT_TTL, 0, result)


class CallKeys:
    """The keys of the calls that a member with ``classes`` receives."""

    def __init__(self, classes: Mapping[str, ActorClass], voters: VoterCode) -> None:
        self._classes = classes
        self._voters = voters

    def key_of(self, reference: AddressableReference, method: str, arguments: str, header: Header) -> IdempotencyKey:
        """Return the key of a call that has one. Raises :class:`Overloaded` if only another voter can compute it."""
        name = key_name(id_of(reference), header.key)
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
