"""Format 1 of the shared log's tables, and the SQL for the rules of :mod:`.rounds`.

- ``orbit_coordinators`` has a row for each node ID. Its ``log_id`` is the *family* of that node's slots, whose IDs
  differ from it only in their low bits. ``origin`` is the value of :data:`ORIGIN` when the row was added.
  The table's comment has the version. A table without such a comment is of format 1.
- ``orbit_slots`` has a row for each slot. ``seen`` is the time of its last round, or of its fence.
- ``orbit_decisions`` has a row for each commit, with its record in the encoding of the disk log. A ``refusal`` is a
  JSON string, because a peer's text may have characters that PostgreSQL rejects.

The first column of each result names its kind, since a round returns the rows of all its statements as one list.
"""

from __future__ import annotations

from typing import Final

from orbit_net._transports.transactions.core.commits import NUMBER_BITS, RETAINED
from orbit_net._transports.transactions.replicas.rounds import LONG_SILENCE, SILENCE
from orbit_net._transports.transactions.transaction_id import SHARED_NUMBERS, SLOT_BITS

FORMAT: Final = "orbit_net format 1"
ORIGIN: Final = "concat((pg_control_system()).system_identifier, '/', 'orbit_coordinators'::regclass::oid)"
"""Equal on a standby, but not in a restored dump. The OID alone may be, because each new server counts from 16384."""
_ADOPTED: Final = 256
"""Commits of former replicas that one sweep takes over."""
_ABANDONED: Final = 60
"""Seconds of silence after which even a starting replica fences a slot, so that a crash loop leaves few of them."""
_LAST_FLOOR: Final = (1 << 63) - (2 << NUMBER_BITS)
"""The highest floor at which a slot is used again. Its fence must still fit a bigint."""
_NEXT_RANGE: Final = f"((floor >> {NUMBER_BITS}) + 1) << {NUMBER_BITS}"
_AGE: Final = "abs(extract(epoch FROM now() - seen))"
"""In seconds. The database's clock may have been set back."""

FIND_TABLES: Final = (
    "SELECT oid, obj_description(oid, 'pg_class') FROM pg_class WHERE oid = to_regclass('orbit_coordinators')"
)
LOCK_TABLES: Final = f"SELECT pg_advisory_xact_lock({int.from_bytes(b'Orbt')}, 0)"
"""Precedes the creation of a table, which fails if another replica creates it at the same time."""
CREATE: Final = (
    LOCK_TABLES,
    """CREATE TABLE IF NOT EXISTS orbit_coordinators (
        node text COLLATE "C" PRIMARY KEY,
        log_id bigint NOT NULL UNIQUE,
        origin text NOT NULL,
        is_rewound boolean NOT NULL
    )""",
    f"COMMENT ON TABLE orbit_coordinators IS '{FORMAT}'",
    """CREATE TABLE IF NOT EXISTS orbit_slots (
        log_id bigint PRIMARY KEY,
        family bigint NOT NULL REFERENCES orbit_coordinators (log_id) ON DELETE CASCADE,
        is_held boolean NOT NULL,
        floor bigint NOT NULL,
        horizon bigint NOT NULL,
        beat bigint NOT NULL,
        seen timestamptz NOT NULL
    ) WITH (fillfactor = 30)""",
    """CREATE TABLE IF NOT EXISTS orbit_decisions (
        log_id bigint REFERENCES orbit_slots ON DELETE CASCADE,
        number bigint,
        id uuid NOT NULL,
        record text NOT NULL,
        finished boolean NOT NULL,
        refusal text,
        PRIMARY KEY (log_id, number)
    )""",
    "CREATE INDEX IF NOT EXISTS orbit_decisions_unfinished ON orbit_decisions (log_id) WHERE NOT finished",
)
TABLES: Final = ("orbit_coordinators", "orbit_slots", "orbit_decisions")
NEW_LOG: Final = (
    "BEGIN; CREATE TABLE IF NOT EXISTS orbit_saved_commits (id uuid, record text, refusal text); "
    "INSERT INTO orbit_saved_commits SELECT id, record, refusal FROM orbit_decisions JOIN orbit_slots USING (log_id) "
    "JOIN orbit_coordinators AS own ON own.log_id = family WHERE NOT finished AND node = {node}; "
    "DELETE FROM orbit_coordinators WHERE node = {node}; COMMIT"
)
"""For an operator. A log that has lost writes cannot prove an abort, but each of its records still proves a commit."""


def _in_family(parameter: str) -> str:
    return f"log_id BETWEEN {parameter} AND {parameter}::bigint + {(1 << SLOT_BITS) - 1}"


# --- claims ---

REGISTER: Final = f"INSERT INTO orbit_coordinators VALUES ($1, $2, {ORIGIN}, false) ON CONFLICT DO NOTHING"
LOCK_COORDINATOR: Final = f"""
    SELECT 'coordinator', log_id, origin <> {ORIGIN}, is_rewound FROM orbit_coordinators WHERE node = $1
    FOR NO KEY UPDATE
"""
IS_COPY: Final = f"SELECT 'copy' FROM orbit_coordinators WHERE node = $1 AND origin <> {ORIGIN}"
_FAMILY: Final = f"(SELECT log_id FROM orbit_coordinators WHERE node = $1 AND origin = {ORIGIN} AND NOT is_rewound)"
CLAIM: Final = f"""
    WITH reused AS (
        UPDATE orbit_slots SET is_held = true, beat = 0, seen = now()
        WHERE log_id = (
            SELECT min(log_id) FROM orbit_slots
            WHERE family = {_FAMILY} AND NOT is_held AND {_AGE} > {SILENCE} AND floor <= {_LAST_FLOOR}
        ) RETURNING log_id, floor
    ), added AS (
        INSERT INTO orbit_slots
        SELECT coalesce(max(log_id) + 1, {_FAMILY}), {_FAMILY}, true, {SHARED_NUMBERS}, 0, 0, now()
        FROM orbit_slots WHERE family = {_FAMILY}
        HAVING {_FAMILY} IS NOT NULL AND NOT EXISTS (TABLE reused) AND count(*) < {1 << SLOT_BITS}
        RETURNING log_id, floor
    ) SELECT 'slot', log_id, floor >> {NUMBER_BITS} FROM (TABLE reused UNION ALL TABLE added) AS claimed
"""
"""A fenced slot rests for a while, so that its holder can still find its beat there for rule 6."""
FENCE_ABANDONED: Final = f"""
    UPDATE orbit_slots SET is_held = false, floor = {_NEXT_RANGE}, seen = now() WHERE log_id IN (
        SELECT log_id FROM orbit_slots WHERE family = {_FAMILY} AND is_held AND {_AGE} > {_ABANDONED}
        FOR UPDATE SKIP LOCKED
    )
"""

# --- rounds ---

WRITE: Final = f"""
    WITH held AS (
        UPDATE orbit_slots SET beat = $3, floor = greatest(floor, $5), seen = now()
        WHERE log_id = $1 AND floor >> {NUMBER_BITS} = $2 AND is_held AND beat < $3 AND beat >= $4 RETURNING log_id
    ), decided AS (
        INSERT INTO orbit_decisions SELECT log_id, (one->>0)::bigint, (one->>1)::uuid, one->>2, false
        FROM held, jsonb_array_elements($6) AS one ON CONFLICT DO NOTHING
    ) SELECT 'held' FROM held
"""
END: Final = """
    UPDATE orbit_decisions SET finished = one->>2 IS NULL, refusal = one->>2 FROM jsonb_array_elements($1) AS one
    WHERE (log_id, number) = ((one->>0)::bigint, (one->>1)::bigint) AND NOT finished
"""
READ: Final = f"""
    SELECT 'state', (one->>3)::integer, floor, horizon, finished, refusal FROM jsonb_array_elements($1) AS one
    JOIN orbit_slots AS slot ON slot.log_id = (one->>0)::bigint
        AND (one->>1)::bigint >> {NUMBER_BITS} < (floor >> {NUMBER_BITS}) + is_held::integer
    LEFT JOIN orbit_decisions AS own
        ON (own.log_id, number, id) = (slot.log_id, (one->>1)::bigint, (one->>2)::uuid)
"""
"""A transaction of a range that was never claimed has no row: it is forged, or the log has lost that claim."""
RELEASE: Final = f"""
    UPDATE orbit_slots SET is_held = false, floor = {_NEXT_RANGE}, seen = 'epoch'
    WHERE log_id = $1 AND floor >> {NUMBER_BITS} = $2 AND is_held AND beat = $3
"""
OWN_SLOT: Final = "SELECT floor, beat, is_held FROM orbit_slots WHERE log_id = $1"
MARK_REWOUND: Final = (
    "UPDATE orbit_coordinators SET is_rewound = true WHERE log_id = $1",
    "UPDATE orbit_slots SET is_held = false WHERE family = $1",
)
"""The other replicas then find their slots free without a fence, and stop too."""

# --- sweeps ---

COUNT: Final = f"SELECT 'replicas', count(*) FROM orbit_slots WHERE {_in_family('$1')} AND is_held"
ORPHANS: Final = f"""
    SELECT 'orphan', record FROM orbit_decisions JOIN orbit_slots USING (log_id)
    WHERE {_in_family("$1")} AND NOT finished AND refusal IS NULL AND number >> {NUMBER_BITS} < floor >> {NUMBER_BITS}
        AND id <> ALL (string_to_array($3, ' ')::uuid[])
        AND $2 = (SELECT min(log_id) FROM orbit_slots WHERE {_in_family("$1")} AND is_held)
    LIMIT {_ADOPTED}
"""
REFUSED: Final = f"""
    WITH refused AS (SELECT * FROM orbit_decisions WHERE {_in_family("$1")} AND NOT finished AND refusal IS NOT NULL)
    SELECT 'refused', digest, CASE WHEN digest <> $2 THEN (
        SELECT coalesce(json_agg(json_build_array(record, refusal) ORDER BY log_id, number), '[]')::text FROM refused
    ) END FROM (SELECT concat(count(*), '/', sum(hashtext(id::text))) AS digest FROM refused) AS summary
"""


def _fence(silence: float) -> str:
    """Only a replica that has just written fences others."""
    return f"""
    UPDATE orbit_slots SET is_held = false, floor = {_NEXT_RANGE}, seen = now() WHERE log_id IN (
        SELECT log_id FROM orbit_slots WHERE {_in_family("$4")} AND is_held AND {_AGE} > {silence}
        FOR UPDATE SKIP LOCKED
    ) AND EXISTS (SELECT FROM orbit_slots WHERE log_id = $1 AND floor >> {NUMBER_BITS} = $2 AND is_held AND beat = $3)
    RETURNING (SELECT 'fenced'), log_id
"""


FENCE: Final = _fence(SILENCE)
FENCE_LONG_SILENT: Final = _fence(LONG_SILENCE)
PRUNE: Final = f"""
    WITH cut AS (
        SELECT number AS last FROM orbit_decisions
        WHERE log_id = $1 AND finished AND number < (SELECT floor FROM orbit_slots WHERE log_id = $1)
        ORDER BY number DESC OFFSET {RETAINED} LIMIT 1
    ), pruned AS (DELETE FROM orbit_decisions USING cut WHERE log_id = $1 AND finished AND number <= last)
    UPDATE orbit_slots SET horizon = greatest(horizon, last + 1) FROM cut WHERE log_id = $1
"""
