"""One replica's connection to the shared log in PostgreSQL. Needs the extra ``postgres``."""

from __future__ import annotations

import json
import logging
from contextlib import suppress
from functools import partial
from secrets import randbits
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.aio.thread_pool import ThreadPool
from orbit_net._base.aio.threads import run_cleanup
from orbit_net._base.strict_json import read_json
from orbit_net._transports.common.postgres import row_security
from orbit_net._transports.common.unusable import Unusable
from orbit_net._transports.transactions.core.coordinator import LOST
from orbit_net._transports.transactions.core.records import Decided, Failed
from orbit_net._transports.transactions.replicas import schema
from orbit_net._transports.transactions.replicas.requests import backends_of, transact
from orbit_net._transports.transactions.replicas.rounds import Result, Rewound, Slot, has_lost_writes, state_of
from orbit_net._transports.transactions.storage.encoding import decode_record, encode_record
from orbit_net._transports.transactions.transaction_id import family_of, is_shared
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._transports.common.postgres.connection import PostgresConnection, Statement
    from orbit_net._transports.transactions.core.records import Finished
    from orbit_net._transports.transactions.replicas.rounds import Round
    from orbit_net.model import NodeId

_CLOSE_TIMEOUT: Final = 2.0
"""Seconds for which closing waits for the last round. Without it, the other replicas fence the slot."""
_PRIVILEGES: Final = (
    "The first replica needs CREATE on the schema, and each needs SELECT, INSERT, UPDATE and DELETE on "
    "orbit_coordinators, orbit_slots and orbit_decisions"
)
_FIND_HIDDEN: Final[Sequence[Statement]] = [(sql,) for sql in row_security.check_of(*schema.TABLES)]

_log = logging.getLogger("orbit_net.transactions")


class PostgresLog:
    """The :class:`SharedLog` of the coordinator ``node``. It has one connection, and one thread that uses it."""

    def __init__(self, url: str, node: NodeId) -> None:
        self._name, self._backends = backends_of(url)
        self._node = str(node)
        self._connection: PostgresConnection | None = None
        self._has_claimed = self._is_copy = False
        self._find_hidden = _FIND_HIDDEN  # until a connection shows that the role may not read the policies
        self._thread = ThreadPool("orbit_net shared log", 1)

    async def connect(self) -> None:
        """Connect, and end what an earlier connection has left running."""
        await self._thread.run(self._connect)

    async def claim(self) -> Slot:
        """Create the tables if they are missing, and claim a slot."""
        return await self._thread.run(self._claim)

    async def run(self, work: Round) -> Result | None:
        """Run a round, or return None if the slot was fenced."""
        return await self._thread.run(partial(self._run, work))

    async def aclose(self, last: Round | None) -> None:
        """Try to run a last round, and disconnect."""

        def leave() -> None:
            with suppress(StorageError):
                if last is not None and self._connection is not None:
                    self._transact(*_statements(last, self._find_hidden))
            self._disconnect()

        if self._thread.is_closed:
            return
        with suppress(RuntimeError):  # no thread can start, so there is no connection
            self._thread.submit(leave)
        self._thread.close()
        await run_cleanup(partial(self._thread.join, monotonic() + _CLOSE_TIMEOUT))

    # --- in the thread ---------------------------------------------------------------------------

    def _connect(self) -> None:
        if self._connection is None:
            self._connection = self._backends.connect()
            check = row_security.choose_check(lambda sql: self._transact((sql,)), *schema.TABLES)
            self._find_hidden = [(sql,) for sql in check]
            if self._has_claimed:
                self._report_copy()

    def _report_copy(self) -> None:
        """Log that the database has been replaced. The next round shows whether the copy has the last write."""
        was_copy, self._is_copy = self._is_copy, bool(self._transact((schema.IS_COPY, self._node)))
        if self._is_copy and not was_copy:
            _log.error("no further replica can start: %s", self._copied())

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            self._backends.close(connection)

    def _claim(self) -> Slot:
        tables = self._transact((schema.FIND_TABLES,))
        if not tables:
            self._transact(*((sql,) for sql in schema.CREATE))
        elif (mark := tables[0][1] or "").startswith("orbit_net format") and mark != schema.FORMAT:
            raise Unusable(f"the shared log in {self._name} has {mark!r}, which needs a newer release of orbit_net")
        node = self._node
        new_family = family_of(1 << 62 | randbits(62))
        self._transact(*self._find_hidden)  # otherwise the error of a write would name no remedy
        (_, _, is_copy, is_rewound), *claimed = self._transact(
            (schema.REGISTER, node, new_family),
            (schema.LOCK_COORDINATOR, node),
            (schema.CLAIM, node),
            (schema.FENCE_ABANDONED, node),
        )
        if is_rewound:
            raise self._rewound()
        if is_copy:
            raise self._copied()
        if not claimed:
            raise StorageError(f"the shared log of {node} in {self._name} has no free slot")
        self._has_claimed = True
        return Slot(*claimed[0][1:])

    @property
    def _literal(self) -> str:
        return "'{}'".format(self._node.replace("'", "''"))

    @property
    def _remedy(self) -> str:
        return (
            "could report a commit as aborted. Stop all replicas, and save the unfinished commits and start a new log "
            f"with: {schema.NEW_LOG.format(node=self._literal)}. Then resolve what is in doubt on the participants: "
            "commit the transactions in orbit_saved_commits"
        )

    def _copied(self) -> Rewound:
        return Rewound(
            f"the shared log of {self._node} in {self._name} is a copy, as after a restored dump or pg_upgrade. If no "
            "replica has used the original since the copy was made, accept it with: UPDATE orbit_coordinators SET "
            f"origin = {schema.ORIGIN} WHERE node = {self._literal}. Otherwise it {self._remedy}"
        )

    def _rewound(self) -> Rewound:
        return Rewound(
            f"the shared log of {self._node} in {self._name} has lost writes, as after a restore or an asynchronous "
            f"failover, and {self._remedy}"
        )

    def _run(self, work: Round) -> Result | None:
        result, is_held = Result([LOST] * len(work.asked)), False
        for kind, *row in self._transact(*_statements(work, self._find_hidden)):
            if kind == "held":
                is_held = True
            else:
                _take_row(work, result, kind, row)
        if is_held:
            return result
        own = self._transact((schema.OWN_SLOT, work.slot.log_id), *self._find_hidden)
        [(floor, beat, is_held)] = own or [(None, 0, False)]
        if has_lost_writes(work, floor, beat, is_held=is_held):
            self._transact(*((sql, family_of(work.slot.log_id)) for sql in schema.MARK_REWOUND))
            raise self._rewound()
        return None

    def _transact(self, *statements: Statement) -> list[Any]:
        """Run statements as one transaction, and return their rows. An error disconnects."""
        assert self._connection is not None
        try:
            return transact(self._connection, self._name, statements, _PRIVILEGES)
        except StorageError:
            self._disconnect()
            raise

    def __repr__(self) -> str:
        return f"<PostgresLog in {self._name}>"


def _statements(work: Round, find_hidden: Sequence[Statement] = _FIND_HIDDEN) -> list[Statement]:
    """Return the statements of a round.

    Reads go first. A frozen replica may leave a large result unread, and the server must not wait with a lock.
    """
    slot, sweep, family = work.slot, work.sweep, family_of(work.slot.log_id)
    statements: list[Statement] = []
    asked = [(one.log_id, one.number, one.id, index) for index, one in enumerate(work.asked) if is_shared(one)]
    if asked:
        statements.append((schema.READ, json.dumps(asked)))
    if sweep is not None:
        adopted = " ".join(identity.id for identity in sweep.adopted)
        statements.append((schema.COUNT, family))
        statements.append((schema.ORPHANS, family, slot.log_id, adopted))
        statements.append((schema.REFUSED, family, sweep.refusals))
    if asked or sweep is not None:  # a hidden record would look like an abort
        statements += find_hidden
    decided = [(one.transaction_id.number, one.transaction_id.id, encode_record(one).decode()) for one in work.decided]
    statements.append((schema.WRITE, *slot, work.beat, work.confirmed, work.floor, json.dumps(decided)))
    if work.ended:
        statements.append((schema.END, json.dumps(list(map(_end_of, work.ended)))))
    if sweep is not None or work.is_last:
        statements.append((schema.PRUNE, slot.log_id))
    if sweep is not None and sweep.fences:
        fence = schema.FENCE_LONG_SILENT if sweep.is_recent else schema.FENCE
        statements.append((fence, *slot, work.beat, family))
    if work.is_last:
        statements.append((schema.RELEASE, *slot, work.beat))
    return statements


def _end_of(record: Finished | Failed) -> tuple[int, int, str | None]:
    refusal = json.dumps(record.reason) if isinstance(record, Failed) else None
    return record.transaction_id.log_id, record.transaction_id.number, refusal


def _take_row(work: Round, result: Result, kind: str, row: list[Any]) -> None:
    match kind:
        case "state":
            index, floor, horizon, finished, refusal = row
            refusal = None if refusal is None else read_json(refusal)
            number = work.asked[index].number
            result.states[index] = state_of(number, floor, horizon, finished=finished, refusal=refusal)
        case "replicas":
            [result.replicas] = row
        case "fenced":
            result.fenced += row
        case "orphan":
            result.orphans.append(_decided(row[0]))
        case "refused":
            result.refusals, listed = row
            if listed is not None:
                pairs = read_json(listed)
                result.refused = [Failed(_decided(text).transaction_id, read_json(why)) for text, why in pairs]


def _decided(text: str) -> Decided:
    record = decode_record(text.encode())
    assert isinstance(record, Decided)
    return record
