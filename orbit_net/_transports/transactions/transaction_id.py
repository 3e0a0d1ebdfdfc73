"""Transaction IDs, and the text form of actor references that transactions use."""

from __future__ import annotations

import os
import re
import struct
import time
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterable
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final, Self
from urllib.parse import quote, unquote
from uuid import UUID

from orbit_net._base.known_hash import Hashed
from orbit_net._base.log.escape import quoted
from orbit_net._base.public import set_module
from orbit_net._base.validation import instance
from orbit_net._transports.common.model.frozen import LONG_LIST
from orbit_net._transports.common.model.key import key_from_text
from orbit_net._transports.common.model.reference import new_reference, new_references, new_string_key, new_string_keys
from orbit_net.errors import ConfigurationError, DecodeError, TransactionRefused
from orbit_net.model import AddressableReference, NodeId, NoKey, StringKey

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable
    from random import Random


_UUID: Final = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
NIL_UUID: Final = "00000000-0000-0000-0000-000000000000"
"""The ID of no transaction; see :mod:`.key_forms`."""
_MARK_START: Final = 24
"""The position of a UUID's last group, whose 48 bits mark the transactions of a decision log."""
_VERSION: Final = 14
_GROUP_VERSION: Final = "8"
"""The position of a UUID's version, and the version for custom uses (RFC 9562 §5.8)."""
_VARIANT: Final = 19
_NAMING_VARIANT: Final = "e"
"""The position of a UUID's variant, and the one of format 2, whose last 24 bits name its group. Format 1 has 8 to b."""
_GROUP_START: Final = 30
SLOT_BITS: Final = 16
"""The low bits of a log ID, in which alone the slots of a shared log differ."""
SHARED_NUMBERS: Final = 1 << 62
"""The first transaction number of a shared log. A log on disk would reach it after four million openings."""
SHARED_QUERY_INTERVAL: Final = 2.0
"""Seconds between a participant's queries for such a transaction. Only a query ends one whose replica is gone."""
_INT64: Final = 1 << 63
_UINT64: Final = 1 << 64

NAME_PREFIX: Final = "orbit1/"
"""The start of a stored name, with the version of its format. Databases hold these names across upgrades."""
_NAME_NUMBERS: Final = struct.Struct(">16sQQQ")
"""The UUID, the creation time, the log ID and the sequence number."""
_MAX_NAME: Final = 199
"""PostgreSQL's limit on the name of a prepared transaction, in bytes."""


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class TransactionId(Hashed):
    """The ID of a distributed transaction. Its log ID, number and attempt count are 0 if it comes from Orbit-RS.

    Args:
        id: A UUID in text form.
        coordinator: The node that in-doubt participants query.
        created_at: The start time in Unix milliseconds.
        log_id: The ID of the coordinator's decision log. A coordinator that has lost that log reports the outcome as
            unknown.
        number: A sequence number within that log.
        previous_attempts: The count of earlier attempts, which gives lock priority.
    """

    id: str
    coordinator: NodeId
    created_at: int
    log_id: int = field(default=0, compare=False)
    number: int = field(default=0, compare=False)
    previous_attempts: int = field(default=0, compare=False)
    context: tuple[tuple[str, str], ...] = field(default=(), compare=False, repr=False)
    """The trace context, which is passed to participants and survives a restart."""

    def __post_init__(self) -> None:
        given: Any = self.id
        text = given.lower() if isinstance(given, str) else ""
        if _UUID.fullmatch(text) is None:
            raise ConfigurationError(f"TransactionId.id is {quoted(self.id)}; it must be a UUID in its text form")
        object.__setattr__(self, "id", text)
        if not isinstance(self.coordinator, NodeId):
            raise ConfigurationError(f"TransactionId.coordinator is {self.coordinator!r}; it must be a NodeId")
        if type(self.created_at) is not int or not 0 <= self.created_at < _INT64:
            raise ConfigurationError(f"TransactionId.created_at is {self.created_at!r}; it must be ms from 0 to 2⁶³-1")
        for name in ("log_id", "number", "previous_attempts"):
            value = getattr(self, name)
            if type(value) is not int or not 0 <= value < _UINT64:
                raise ConfigurationError(f"TransactionId.{name} is {value!r}; it must be a number from 0 to 2⁶⁴-1")

    @classmethod
    def generate(
        cls,
        coordinator: NodeId,
        *,
        log_id: int = 0,
        number: int = 0,
        previous_attempts: int = 0,
        now_ms: int | None = None,
        random: Random | None = None,
    ) -> Self:
        """Return a new ID for a transaction of ``coordinator``.

        Args:
            coordinator: The coordinating node.
            log_id: The ID of its decision log.
            number: The sequence number within that log.
            previous_attempts: The count of earlier attempts.
            now_ms: The creation time; by default the system clock.
            random: Source of the UUID, for reproducible tests.
        """
        created_at = int(time.time() * 1_000) if now_ms is None else now_ms
        return cls(random_uuid(random), coordinator, created_at, log_id, number, previous_attempts)

    @classmethod
    def new(cls, coordinator: NodeId) -> Self:
        """Return a new ID for ``coordinator``. This is :meth:`generate` under its Orbit-RS name."""
        return cls.generate(coordinator)

    def to_name(self, participant: AddressableReference) -> str:
        """Return a name under which a database can store one participant's part of this transaction.

        It fits PostgreSQL's ``PREPARE TRANSACTION``, and needs no escaping in an SQL string: it has at most 199 ASCII
        letters, digits and characters of ``/=-_.~``.

        Raises:
            ConfigurationError: The coordinator's namespace and key and the participant's type and key exceed 134
                characters in all. Each byte other than a letter, a digit or one of ``-_.~`` counts as three.
        """
        instance("participant", participant, AddressableReference, optional=False)
        numbers = _NAME_NUMBERS.pack(UUID(self.id).bytes, self.created_at, self.log_id, self.number)
        texts = self.coordinator.namespace, self.coordinator.key, *name_of(participant)
        escaped = [quote(text, safe="").replace("%", "=") for text in texts]  # drivers take % for a placeholder
        name = NAME_PREFIX + "/".join([urlsafe_b64encode(numbers).decode().rstrip("="), *escaped])
        if len(name) > _MAX_NAME:
            raise ConfigurationError(
                f"the name of {self} at {participant} has {len(name)} characters, above the limit of {_MAX_NAME}: "
                "shorten the coordinator's node ID, or move the participant's key into the operation's data"
            )
        return name

    @classmethod
    def from_name(cls, name: str) -> tuple[Self, AddressableReference]:
        """Return the transaction and the participant of a result of :meth:`to_name`. Raises :class:`DecodeError`.

        The ID has no trace context or count of attempts, and the participant's key is in text form.
        """
        instance("name", name, str, optional=False)
        invalid = f"{quoted(name, _MAX_NAME)} is not a result of TransactionId.to_name()"
        try:
            numbers, *texts = name.removeprefix(NAME_PREFIX).split("/")
            uuid, created_at, log_id, number = _NAME_NUMBERS.unpack(urlsafe_b64decode(numbers + "=="))
            namespace, node, actor_type, key = (unquote(text.replace("=", "%")) for text in texts)
            identity = cls(str(UUID(bytes=uuid)), NodeId(node, namespace), created_at, log_id, number)
            participant = reference_of(actor_type, key)
            is_canonical = identity.to_name(participant) == name
        except (ConfigurationError, ValueError, struct.error) as error:
            raise DecodeError(invalid) from error
        if not is_canonical:
            raise DecodeError(invalid)
        return identity, participant

    @property
    def place(self) -> int:
        """The sort key among a coordinator's transactions: the sequence number, or else the creation time."""
        return self.number if self.log_id else self.created_at

    @property
    def rank(self) -> tuple[int, str]:
        """The sort key for lock priority. A transaction with more previous attempts sorts first."""
        return -self.previous_attempts, self.id

    def __hash__(self) -> int:
        try:
            return self._hash
        except AttributeError:
            return self._hash_of(self.id)  # the UUID alone is unique

    def __str__(self) -> str:
        return f"{self.id}@{self.coordinator}"


def is_manual(identity: TransactionId) -> bool:
    """Return whether a transaction is in no log of ours. Those of Orbit-RS differ only by their requests."""
    return not (identity.log_id or identity.number)  # only a coordinator numbers its transactions


def is_shared(identity: TransactionId) -> bool:
    """Return whether a transaction is that of a coordinator with replicas."""
    return SHARED_NUMBERS <= identity.number < _INT64 and 0 < identity.log_id < _INT64


def is_decided_by_group(identity: TransactionId) -> bool:
    """Return whether a transaction's outcome is in a Raft group's log, and not in its coordinator's.

    The version of its UUID shows that, since every store of a participant keeps the UUID.
    """
    return identity.id[_VERSION] == _GROUP_VERSION and identity.log_id != 0


def is_of_other_group(identity: TransactionId, cluster_id: int) -> bool:
    """Return whether a transaction's ID names another Raft group than the one with ``cluster_id``."""
    return _names_group(identity.id) and identity.id[_GROUP_START:] != _group_mark(cluster_id)


def _names_group(uuid: str) -> bool:
    return uuid[_VERSION] == _GROUP_VERSION and uuid[_VARIANT] == _NAMING_VARIANT


def _group_mark(cluster_id: int) -> str:
    """Return 24 bits of a hash, which do not reveal the cluster ID."""
    return blake2b(str(cluster_id).encode(), digest_size=3).hexdigest()


def family_of(log_id: int) -> int:
    """Return what the IDs of the slots of one shared log have in common."""
    return log_id >> SLOT_BITS << SLOT_BITS


def random_uuid(random: Random | None = None) -> str:
    """Return a UUID of version 4 in text form. Hot path: ``str(uuid4())`` takes three times as long."""
    digits = os.urandom(16).hex() if random is None else f"{random.getrandbits(128):032x}"
    variant = "89ab"[int(digits[16], 16) % 4]
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-{variant}{digits[17:20]}-{digits[20:]}"


def marked_uuid(log_id: int, random: Random | None, *, group: int | None = None) -> str:
    """Return a new UUID that :func:`is_marked` recognises as belonging to this decision log, or run of one.

    Orbit-RS participants omit the log ID from their messages. The mark still distinguishes the log's transactions from
    those that a program coordinates manually. It is a hash, so it does not reveal the log ID.

    ``group`` is the cluster ID of the Raft group that decides the transaction. It takes half of the mark.
    """
    start = random_uuid(random)[:_MARK_START]
    if group is None:
        return start + _mark(start, log_id)
    digits = list(start)
    digits[_VERSION] = _GROUP_VERSION
    digits[_VARIANT] = _NAMING_VARIANT
    start = "".join(digits)
    return (start + _mark(start, log_id))[:_GROUP_START] + _group_mark(group)


def is_marked(uuid: str, log_id: int) -> bool:
    """Return whether :func:`marked_uuid` has returned a UUID for this decision log."""
    mark = uuid[_MARK_START:_GROUP_START] if _names_group(uuid) else uuid[_MARK_START:]
    return _mark(uuid[:_MARK_START], log_id).startswith(mark)


def _mark(start: str, log_id: int) -> str:
    return blake2b(f"{start}{log_id}".encode(), digest_size=6).hexdigest()


def as_text(reference: AddressableReference) -> AddressableReference:
    """Return an actor reference with its key in text form, as transaction messages carry it.

    The integer key 42 and the string key ``"42"`` have the same text form, and so denote the same participant.
    """
    key = reference.key
    # The wire format writes "no-key" for an actor without a key, so that string decodes as NoKey.
    if (isinstance(key, StringKey) and key.key != "no-key") or isinstance(key, NoKey):
        return reference
    return reference_of(reference.addressable_type, str(key))


def all_as_text(references: Iterable[AddressableReference]) -> list[AddressableReference]:
    """Return :func:`as_text` of each reference, without a call for the usual ones."""
    return [each if type(each.key) is StringKey and each.key.key != "no-key" else as_text(each) for each in references]


def key_texts(references: Iterable[AddressableReference]) -> list[str]:
    """Return the text of each reference's key."""
    return [each.key.key if type(each.key) is StringKey else str(each.key) for each in references]


def name_of(reference: AddressableReference) -> tuple[str, str]:
    """Return an actor's type and the text of its key. As a dict key, this is much cheaper than :func:`as_text`."""
    key = reference.key
    return reference.addressable_type, key.key if type(key) is StringKey else str(key)


def reference_of(actor_type: str, key: str) -> AddressableReference:
    """Return the actor with this type and text of a key. Raises :class:`ConfigurationError` if they are invalid."""
    if type(actor_type) is str and actor_type and type(key) is str and key != "no-key":
        return new_reference(actor_type, new_string_key(key))
    return AddressableReference(actor_type, key_from_text(key))


def references_of(names: Collection[tuple[str, str]]) -> list[AddressableReference]:
    """Return :func:`reference_of` of each name."""
    count = len(names)
    if count >= LONG_LIST:
        types = [actor_type for actor_type, _ in names if type(actor_type) is str and actor_type]
        keys = [key for _, key in names if type(key) is str and key != "no-key"]
        if len(types) == len(keys) == count:
            return new_references(count, types, new_string_keys(count, keys))
    return [reference_of(actor_type, key) for actor_type, key in names]


def find_id(given: TransactionId | str, listed: Iterable[TransactionId]) -> TransactionId:
    """Return an operator's choice among the ``listed`` IDs. It may be the text of an ID, as a log line has it."""
    if not isinstance(given, str):
        return given
    for identity in listed:
        if given.strip() in (str(identity), identity.id):
            return identity
    raise TransactionRefused(f"no unfinished transaction of this node has the ID {given!r}")
