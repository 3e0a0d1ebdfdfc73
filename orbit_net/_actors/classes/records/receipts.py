"""The receipts by which an actor applies each call at most once. No I/O.

The problem
-----------

A caller that gets no response sends its call again, but the actor may already have applied the first attempt. So an
actor saves the outcome of a call together with its state. That outcome is the *receipt*, from which the actor answers a
repetition. The hard part is that a record must stay small, so old receipts have to be dropped.

The idea
--------

An actor's record has three tables:

=========== ================================================= ==========================
Table       Recognises                                        Has an entry for each
=========== ================================================= ==========================
``keys``    a call that the program repeats                   idempotency key
``slots``   a call that the caller's runtime retries          slot
``retries`` a first attempt that arrives after its own retry  slot that has had a retry
=========== ================================================= ==========================

A caller sends each call in a *slot*, which carries one call at a time, as in NFSv4.1 sessions (RFC 8881 §2.10.6). The
calls in a slot are numbered. When call 8 arrives, the actor knows that call 7 has ended, and so keeps only the latest
receipt of each slot.

A table drops its old entries, so a missing entry does not prove that a call is new. Each table therefore remembers the
time of the newest entry that it has dropped: its *horizon*. For calls sent after the horizon, the table is complete.

A repeated key carries no time, so a horizon cannot protect it. The keys that ``keys`` drops within their 24 hours move
to other records (:mod:`.overflow`).

An example
----------

The horizon of ``slots`` is 10:00. A retry arrives, and the table has no receipt for it. The retry carries the time at
which the call was first sent:

- If the call was first sent at 10:01, its receipt could not have been dropped yet. So the call has never been applied,
  and the actor runs it.
- If the call was first sent at 09:59, it may have been applied, and its receipt dropped. The actor rejects the retry,
  because running it could apply the call twice.

A late first attempt
--------------------

A first attempt can be delayed in the network until after its retry has been applied, and even until ``slots`` has
dropped that receipt. The actor must not apply the call again. But it cannot reject every first attempt that looks old,
because a caller with a slow clock makes new calls look old too.

So whenever the actor applies a retry, it also notes the call in the table ``retries``. Retries are rare, so this table
can keep its entries for 24 hours, against 2 minutes in ``slots``. The actor rejects a first attempt that it finds in
``retries``.

A first attempt that is in neither table is rejected only if it was sent at or before the horizons of both tables.
Suppose that those are 10:00 for ``slots``, and 08:00 for ``retries``:

- The attempt was sent at 09:00. If a retry had been applied, ``retries`` would still list it. So the call is new, and
  the actor runs it.
- The attempt was sent at 07:00. A retry may have been applied, and both tables may have dropped it since. So the actor
  rejects the attempt.

A caller whose clock is ahead
-----------------------------

A receipt in ``slots`` gets its time from the caller's clock, and one wrong clock must not harm other callers. Suppose
that it is 10:00, but one caller's clock shows 11:00. Dropping that caller's receipt would move the horizon to 11:00.
For an hour, the actor would then reject every retry that has no receipt.

So the actor gives that receipt the time on the actor's own clock, 10:00. The actor also records that this caller's
clock is one hour ahead, which is the caller's *lead*. When the same caller retries a call, the actor subtracts the lead
from the call's time before comparing it with the horizon.

Receipts of deleted state
-------------------------

A table normally drops old receipts only when it gets a new one, since a key that stays longer still prevents a second
run. But a result may hold personal data that a deletion was meant to erase. So the receipts up to a deletion *expire*
after 24 hours, also if the actor has new state by then. The record keeps the time of the deletion for that purpose.

Nested calls and keys
---------------------

- Suppose that a turn calls other durable actors, fails to save, and runs again, so that it repeats those calls. A call
  that changed state the first time is not applied again, and returns its first result. A call that only read has left
  no receipt, and runs again.
- If a retry arrives after the call's receipt has expired, the actor cannot know whether the call was applied, so the
  retry fails with ``SaveInDoubt``.
- To judge whether a receipt may have expired, the actor uses the time of the call, which comes from the caller's clock.
  So a caller whose clock is wrong may get ``SaveInDoubt`` sooner. A wrong clock affects no other caller, and never
  makes a call apply twice.
- Arguments are compared by value, so ``Decimal("1.0")`` equals ``Decimal(1)``.
- A method may have made nested calls before it failed. When you repeat the outer call with its key, the nested calls
  that succeeded the first time are not applied again.
- When you repeat a failed call with its key, the method must make its nested calls with the same arguments as the first
  time. A nested call with other arguments fails.
- Timestamps and UUIDs in a nested call's arguments are an exception: they may differ, because a method typically
  generates them in each attempt. The exception applies only if you repeat the outer call with its original arguments.
- A call with an idempotency key causes a save even if it only reads the state, because the key has to be stored.
"""

from __future__ import annotations

from json.encoder import encode_basestring as quote
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._actors.classes.encoding.conversion import within
from orbit_net._actors.classes.encoding.values import Converters
from orbit_net._actors.classes.header import NO_HEADER, Header
from orbit_net._base.strict_json import write_unicode_json
from orbit_net._transports.streams.failure import classes_of, refusal
from orbit_net._transports.streams.reply_to import SAVE_IN_DOUBT, SETTLED
from orbit_net.model import InvocationFailure, InvocationValue

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from orbit_net._actors.classes.records.fingerprint import Fingerprint

TABLES: Final = ("keys", "slots", "retries")
"""The names of the tables in a record."""
FIELDS: Final = (*TABLES, "leads", "deleted")
"""All the fields of a record that belong to its receipts."""

MAX_RESULT: Final = 16_384
"""Maximum bytes of a result that a receipt keeps."""
_MAX_TABLE: Final = 128 * 1_024
"""Maximum bytes of one table, without its notes."""
_SMALL_RESULT: Final = 32
"""Characters of a result that is kept as long as its receipt."""
_KEYS: Final = 1_000
"""Maximum keys in an actor's own record. Older ones go to its :mod:`.overflow`."""
KEY_RETENTION: Final = 24 * 3_600_000
_SLOTS: Final = 256
_SLOT_RETENTION: Final = 120_000
_STEP: Final = 60_000
"""Milliseconds beyond which a time in the future is taken for that of a wrong clock."""
_OTHERS: Final = ""
"""The name under which the leads of callers beyond :data:`_SLOTS` are merged."""
_NO_SLOT: Final = "-"
"""The name of the entry that keeps a table without receipts in its record: a table without entries is not written."""
_EMPTY: Final[Mapping[str, Any]] = MappingProxyType({})


def size_of(text: str) -> int:
    """Return the bytes of a text in UTF-8."""
    return len(text) if text.isascii() else len(text.encode())


class Receipt(NamedTuple):
    """The outcome of a call.

    ``request`` identifies the call: a digest of method and arguments for an idempotency key, or the sequence number
    for a retry slot. ``result`` is JSON text. Both it and ``failure`` are None if the result was too large to keep.
    ``note`` has a key's further digests, or the classes of a failure. It is stored apart, where 0.2.0 ignores it.
    """

    at: int
    request: str | int
    result: str | None
    failure: str | None = None
    note: str = ""


_NO_RECEIPT: Final = Receipt(0, 0, None)


def _entry(name: str, receipt: Receipt) -> tuple[Receipt, str]:
    at, request, result, failure, _ = receipt
    if failure is None and result is not None and result.isascii() and name.isascii():  # the usual one, written faster
        quoted = request if isinstance(request, int) else quote(request)
        return receipt, f"{quote(name)}:[{at},{quoted},{quote(result)},null]"
    return receipt, write_unicode_json({name: receipt[:4]}, may_be_deep=False)[1:-1]


class Table(NamedTuple):
    """Immutable receipts by name, oldest first, each with its text, which every save would otherwise encode again.

    ``forgotten`` is the latest time of a dropped receipt. If that is in the future, a node's clock was wrong, and
    ``recent`` takes its place for calls with plausible times until then.
    """

    entries: Mapping[str, tuple[Receipt, str]] = _EMPTY
    size: int = 0
    forgotten: int = 0
    recent: int = 0
    has_notes: bool = False

    @classmethod
    def of(cls, receipts: Mapping[str, Receipt]) -> Table:
        """Return a table that has dropped nothing."""
        entries = {name: _entry(name, receipt) for name, receipt in receipts.items()}
        size = sum(size_of(text) for _, text in entries.values())
        return cls(entries, size, has_notes=any(receipt.note for receipt in receipts.values()))

    def get(self, name: str) -> Receipt | None:
        """Return a receipt, or None."""
        entry = self.entries.get(name)
        return None if entry is None else entry[0]

    def horizon(self, sent: int, now: int) -> int:
        """Return the time up to which a call that was ``sent`` then may have lost its receipt."""
        return self.recent if self.recent and now < self.forgotten and sent <= now + _STEP else self.forgotten

    def forgetting(self, at: int, now: int) -> Table:
        """Return the table after a receipt of the time ``at`` was dropped."""
        forgotten, recent = max(self.forgotten, at), self.recent
        if forgotten <= now:
            recent = 0
        elif 0 < recent <= now + _STEP:
            recent = max(recent, at if at <= now + _STEP else now)
        elif forgotten > now + _STEP:
            recent = now
        return Table(self.entries, self.size, forgotten, recent, self.has_notes)

    def added(self, name: str, receipt: Receipt, now: int, *, limit: int, retention: int) -> Table:
        """Return the table with a receipt, and without those older than ``retention`` or beyond ``limit``."""
        entries, entry, dropped = dict(self.entries), _entry(name, receipt), 0
        size = self.size + size_of(entry[1]) - size_of(entries.pop(name, (None, ""))[1])
        if size > _MAX_TABLE:  # drop results first: a receipt without one still prevents a second run
            for other, (old, old_text) in entries.items():
                if len(old.result or "") > _SMALL_RESULT:
                    entries[other] = _entry(other, old._replace(result=None))
                    size += size_of(entries[other][1]) - size_of(old_text)
                    if size <= _MAX_TABLE:
                        break
        entries[name] = entry
        while len(entries) > 1:
            oldest = next(iter(entries))
            at = entries[oldest][0].at
            if len(entries) <= limit and size <= _MAX_TABLE and at > now - retention:
                break
            size -= size_of(entries.pop(oldest)[1])
            dropped = max(dropped, at)
        table = Table(entries, size, self.forgotten, self.recent, self.has_notes or bool(receipt.note))
        return table.forgetting(dropped, now) if dropped or self.recent or self.forgotten > now else table

    def times(self) -> Iterator[int]:
        """Return the times of the receipts, in the order in which they were saved."""
        return (receipt.at for receipt, _ in self.entries.values() if receipt != _NO_RECEIPT)

    def after(self, cutoff: int, now: int) -> Table:
        """Return the table without the receipts up to the time ``cutoff``."""
        dropped = [at for at in self.times() if at <= cutoff]
        if not dropped:
            return self
        entries = {name: entry for name, entry in self.entries.items() if entry[0].at > cutoff}
        entries = entries or {_NO_SLOT: _entry(_NO_SLOT, _NO_RECEIPT)}
        size = sum(size_of(text) for _, text in entries.values())
        return self._replace(entries=entries, size=size).forgetting(max(dropped), now)

    def field(self, name: str) -> str:
        """Return the table as a field of the document, with a leading comma; nothing if it is empty."""
        if not self.entries:
            return ""
        more = f',"recent":{self.recent}' if self.recent else ""
        if self.has_notes and any(notes := [receipt.note for receipt, _ in self.entries.values()]):
            more += f',"notes":{write_unicode_json(notes, may_be_deep=False)}'
        receipts = ",".join([text for _, text in self.entries.values()])
        return f',"{name}":{{"forgotten":{self.forgotten},"receipts":{{{receipts}}}{more}}}'


class Lead(NamedTuple):
    """The greatest ``lead`` of a caller's clock, in its calls with times from ``first`` to ``last``."""

    lead: int
    first: int
    last: int
    retried: bool

    def merged(self, other: Lead | None) -> Lead:
        """Return the lead that covers the calls of both."""
        if other is None:
            return self
        first, last = min(self.first, other.first), max(self.last, other.last)
        return Lead(max(self.lead, other.lead), first, last, self.retried or other.retried)


class Receipts(NamedTuple):
    """All receipts of an actor. Times are milliseconds since the epoch.

    Attributes:
        keys: By the callers' idempotency keys.
        slots: By the retry slots of the callers' runtimes.
        retries: By slot, the last call that was saved in a repeated attempt. Its first may still be on its way.
        leads: By caller, for those whose clocks were ahead.
        deleted: The time up to which receipts belong to deleted state, or 0.
    """

    keys: Table = Table()
    slots: Table = Table()
    retries: Table = Table()
    leads: Mapping[str, Lead] = _EMPTY
    deleted: int = 0

    def fields(self) -> str:
        """Return the fields of the document, each with a leading comma."""
        keys, slots, retries, leads, deleted = self
        text = slots.field("slots")
        if keys.entries or retries.entries:
            text = f"{keys.field('keys')}{text}{retries.field('retries')}"
        if deleted:
            text += f',"deleted":{deleted}'
        return f'{text},"leads":{write_unicode_json(leads)}' if leads else text

    def of_deleted_state(self, now: int = 0) -> Receipts:
        """Return the receipts, all marked to expire. With ``now``, so is the one that the running call will get."""
        times = [*self.keys.times(), *self.slots.times(), *self.retries.times()]
        return self._replace(deleted=max(self.deleted, now, *times))

    def of_record_without_state(self, now: int) -> Receipts:
        """Return the receipts, all marked to expire if even the newest is old enough."""
        marked = self.of_deleted_state()
        return marked if marked.deleted + KEY_RETENTION <= now else self

    @property
    def expiry(self) -> int | None:
        """The time at which the oldest receipt of deleted state expires, or None if there is none."""
        oldest = [next(table.times(), None) for table in (self.keys, self.slots, self.retries)]
        return min((at + KEY_RETENTION for at in oldest if at is not None and at <= self.deleted), default=None)

    def without_expired(self, now: int) -> Receipts:
        """Drop the expired receipts of deleted state. Return the same object if there are none.

        The times by which a very late attempt is rejected stay.
        """
        expiry = self.expiry
        if expiry is None or now < expiry:
            return self
        cutoff = min(self.deleted, now - KEY_RETENTION)
        keys = self.keys.after(cutoff, now)
        if not any(keys.times()):
            keys = Table()  # nothing reads its horizon
        rest = Receipts(keys, self.slots.after(cutoff, now), self.retries.after(cutoff, now), self.leads, self.deleted)
        return rest._with_lead(NO_HEADER, now)

    def add_nothing_to(self, before: Receipts) -> bool:
        """Return whether ``before`` has, or has dropped, each of these receipts. An archive keeps dropped ones."""
        for name, _, at, _ in self._calls() - before._calls():
            table: Table = getattr(before, name)
            if at > (table.recent or table.forgotten):
                return False
        return True

    def _calls(self) -> set[tuple[str, str, int, str | int]]:
        return {
            (table, name, receipt.at, receipt.request)
            for table in TABLES
            for name, (receipt, _) in getattr(self, table).entries.items()
            if receipt != _NO_RECEIPT
        }

    def may_have_evicted(self, key: str, now: int) -> bool:
        """Return whether the table lacks a key, and has dropped some that have not expired."""
        return key not in self.keys.entries and self.keys.forgotten > now - KEY_RETENTION

    def evicted_since(self, before: Receipts, now: int) -> dict[str, Receipt]:
        """Return the unexpired receipts of keys that ``before`` has, and these lack."""
        if self.keys is before.keys or self.keys.forgotten <= now - KEY_RETENTION:
            return {}
        old = before.keys.entries
        dropped = {key: old[key][0] for key in sorted(old.keys() - self.keys.entries.keys())}
        return {key: receipt for key, receipt in dropped.items() if receipt.at > now - KEY_RETENTION}

    def earlier_outcome(
        self, header: Header, fingerprint: Fingerprint | None, now: int, evicted: Receipt | None = None
    ) -> InvocationValue | InvocationFailure | None:
        """Return the response to a call that must not run (again), or None.

        A call with a key has a fingerprint. ``evicted`` is that key's receipt in the actor's overflow.
        """
        slot = self.slots.get(header.slot)
        sequence = -1 if slot is None else int(slot.request)
        receipt = None if fingerprint is None else self.keys.get(header.key) or evicted
        if receipt is not None and fingerprint is not None and not _is_same_call(receipt, header, fingerprint):
            if not header.derived:
                return refusal("the idempotency key was already used with another method or other arguments", SETTLED)
            # The runtime's own retry repeats the very same call, whatever its method computes this time.
            if sequence != header.sequence:
                return refusal(
                    "an earlier call with the same idempotency key has made this call with other arguments, "
                    "and it was applied; use a new key",
                    SETTLED,
                )
            receipt = None
        if receipt is None:
            if sequence > header.sequence:
                return refusal("the caller has made a later call since, so this one is not repeated", SAVE_IN_DOUBT)
            if slot is None or sequence < header.sequence:
                return self._doubt(header, now) if header.repeated or self.retries.entries else None
            receipt = slot
        if receipt.failure is not None:
            return refusal(receipt.failure, SETTLED, receipt.note)
        if receipt.result is None:
            return refusal("an earlier attempt was applied, but its result was too large to keep", SAVE_IN_DOUBT)
        return InvocationValue(receipt.result)

    def _doubt(self, header: Header, now: int) -> InvocationFailure | None:
        """Return the response to a call without a receipt, if another attempt of it may have had one."""
        sent, horizon = header.sent, self.slots.horizon(header.sent, now)
        leads = filter(None, map(self.leads.get, (header.caller, header.slot, _OTHERS)))
        at = sent - max((one.lead for one in leads if one.first <= sent <= one.last), default=0)
        if header.repeated and at <= horizon:
            return refusal("an earlier attempt may have been applied, and its receipt was dropped", SAVE_IN_DOUBT)
        retry = self.retries.get(header.slot)
        if retry is not None:
            is_overtaken = int(retry.request) >= header.sequence
        else:
            horizon = min(horizon, self.retries.horizon(sent, now))
            # A horizon in the future says nothing about the present, and rejecting all calls would never correct it.
            is_overtaken = sent > 0 and at <= horizon and not sent <= now + _STEP < horizon
        if is_overtaken:
            return refusal("a later attempt may have been applied, and its receipt was dropped", SAVE_IN_DOUBT)
        return None

    def with_success(self, header: Header, fingerprint: Fingerprint | None, result: str, now: int) -> Receipts:
        """Return the receipts after a call that succeeded."""
        kept = result if len(result) <= MAX_RESULT and result.isascii() else kept_result(result)
        receipts = self
        if fingerprint is not None:
            if header.derived:  # 0.2.0 expects no digest there
                receipt = Receipt(now, "", kept, None, f"{fingerprint.request} {fingerprint.digests}".strip())
            else:
                receipt = Receipt(now, fingerprint.request, kept, None, fingerprint.digests)
            keys = self.keys.added(header.key, receipt, now, limit=_KEYS, retention=KEY_RETENTION)
            receipts = Receipts(keys, *self[1:])
        if not header.slot:
            return receipts
        return receipts._with_slot(header, Receipt(min(header.sent, now), header.sequence, kept), now)

    def with_failure(self, header: Header, failure: InvocationFailure, now: int) -> Receipts:
        """Return the receipts that make the failure of a repeated call final for all its attempts."""
        receipt = Receipt(min(header.sent, now), header.sequence, None, failure.description, classes_of(failure))
        return self._with_slot(header, receipt, now)

    def _with_slot(self, header: Header, receipt: Receipt, now: int) -> Receipts:
        keys, slots, retries, leads, deleted = self
        slots = slots.added(header.slot, receipt, now, limit=_SLOTS, retention=_SLOT_RETENTION)
        if header.repeated:
            retry = Receipt(receipt.at, header.sequence, None)
            retries = retries.added(header.slot, retry, now, limit=_SLOTS, retention=KEY_RETENTION)
        elif retries.recent or retries.forgotten > now:
            retries = retries.forgetting(0, now)
        receipts = Receipts(keys, slots, retries, leads, deleted)
        return receipts._with_lead(header, now) if leads or header.sent > now else receipts

    def _with_lead(self, header: Header, now: int) -> Receipts:
        """Note the lead of a call, and drop the leads whose calls are by now as old as a dropped receipt."""
        keys, slots, retries, leads = *self[:3], dict(self.leads)
        if header.sent > now:
            lead = Lead(header.sent - now, header.sent, header.sent, header.repeated)
            leads[header.caller] = lead.merged(leads.get(header.caller))
        for caller, lead in list(leads.items()):
            if lead.last <= now - (KEY_RETENTION if lead.retried else _SLOT_RETENTION):
                del leads[caller]
                slots = slots.forgetting(lead.last, now)
                retries = retries.forgetting(lead.last, now) if lead.retried else retries
        if len(leads) > _SLOTS:
            least = min(sorted(leads.keys() - {_OTHERS}), key=lambda caller: leads[caller].lead)
            leads[_OTHERS] = leads.pop(least).merged(leads.get(_OTHERS))
        return Receipts(keys, slots, retries, leads, self.deleted)


def _is_same_call(receipt: Receipt, header: Header, fingerprint: Fingerprint) -> bool:
    if header.derived and not receipt.note:  # 0.2.0 kept no digest of a nested call
        return True
    return fingerprint.matches(str(receipt.request), receipt.note)


def kept_result(result: str) -> str | None:
    """Return a result as it is, since its whitespace has its tags, or None if it is too large to keep."""
    return result if size_of(result) <= MAX_RESULT else None


_read_entries: Final = Converters().of(dict[str, Receipt]).decode
_read_notes: Final = Converters().of(list[str]).decode
_read_leads: Final = Converters().of(dict[str, Lead]).decode


def read_receipts(document: Mapping[str, Any]) -> Receipts:
    """Return the receipts of a parsed record. Raises :class:`Mismatch`, or another error if it has the wrong form."""
    keys, slots, retries = (_read_table(name, document[name]) if name in document else Table() for name in TABLES)
    leads = within("leads", _read_leads, document["leads"]) if "leads" in document else _EMPTY
    return Receipts(keys, slots, retries, leads, int(document.get("deleted", 0)))


def receipts_in(name: str, stored: Mapping[str, Any]) -> dict[str, Receipt]:
    """Return the receipts of one parsed table. Raises as :func:`read_receipts`."""
    receipts: dict[str, Receipt] = within(name, _read_entries, stored["receipts"])
    notes = within(name, _read_notes, stored.get("notes", []))
    for key, note in zip(list(receipts), notes, strict=bool(notes)):
        receipts[key] = receipts[key]._replace(note=note)
    return receipts


def _read_table(name: str, stored: Mapping[str, Any]) -> Table:
    table = Table.of(receipts_in(name, stored))
    return table._replace(forgotten=int(stored["forgotten"]), recent=int(stored.get("recent", 0)))
