"""A participant with pg8000 reads and writes each value as psycopg does, or refuses it."""

from contextlib import asynccontextmanager, closing, suppress
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import IntEnum, StrEnum
from functools import partial
from io import StringIO
from ipaddress import ip_address, ip_interface, ip_network
from pathlib import PurePosixPath
from random import Random
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

from orbit_net.errors import TransactionAborted
from support.postgres_bank import ANN, change, nodes, order
from support.postgres_server import pgbouncer

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once, pytest.mark.posix("needs PostgreSQL")]

STYLES = [
    ("ISO, MDY", "postgres", "hex", "UTC"),
    ("SQL, DMY", "sql_standard", "escape", "Asia/Kolkata"),
    ("German", "iso_8601", "escape", "America/St_Johns"),
    ("Postgres, MDY", "postgres_verbose", "hex", "Europe/Amsterdam"),
]
PIECES = ["null", "Null", "NULL", "", " ", "\n", "\t", "\u00a0", "é😀", "\\x", "%s", *"\"'\\,(){}[]a0"]
ROUNDS = 12


@pytest.fixture
def anyio_backend():
    return "asyncio"


@asynccontextmanager
async def steps(connect):
    """Yield a function that runs ``step(cursor)`` as ``apply``, and returns its result."""
    pending, results = [], []

    async def run(step):
        pending.append(step)
        await order(node, {ANN: 0})
        return results.pop()

    async with nodes(connect, lambda cursor, _: results.append(pending.pop()(cursor)), connections=1) as [node]:
        yield run


def fetch(query, values, cursor):
    cursor.execute(query, values or ())
    return cursor.fetchone()[0]


# --- random values -----------------------------------------------------------------------------------


def text(random):
    return "".join(random.choices(PIECES, k=random.choice([1, 1, 2, 5])))


def number(random, bound):
    """Return a number of any magnitude and either sign, and often zero."""
    return random.choice([0, random.randint(-2, 2), random.randint(-bound, bound)])


def naive(random):
    start = random.choice([datetime.min + timedelta(2), datetime(1880, 1, 1), datetime(2000, 1, 1)])
    return start + timedelta(random.randrange(20_000), random.randrange(86_400), abs(number(random, 999_999)))


def offset(random):
    return timezone(timedelta(minutes=number(random, 14 * 60)))


def aware(random):
    return naive(random).replace(tzinfo=random.choice([UTC, offset(random), ZoneInfo("America/New_York")]))


def duration(random):
    return timedelta(number(random, 9_999), number(random, 200_000), number(random, 999_999))


def host(random):
    return ip_address(random.randbytes(random.choice([4, 16])))


def interface(random):
    return ip_interface(f"{host(random)}/{random.randint(0, 31)}")


def decimal(random):
    return Decimal(number(random, 10**30)).scaleb(number(random, 20))


KINDS = [
    (text, ["text"]),
    (lambda random: random.random() < 0.5, ["bool", "text"]),
    (lambda random: number(random, 2**63 - 1), ["bigint", "numeric", "text"]),
    (lambda random: random.choice([random.uniform(-1, 1) * 10 ** number(random, 300), float("-inf")]), ["float8"]),
    (decimal, ["numeric", "float8"]),
    (lambda random: random.choice([random.randbytes(6), text(random).encode(), b"cafe12"]), ["bytea"]),
    (lambda random: naive(random).date(), ["date", "timestamp", "timestamptz"]),
    (naive, ["timestamp", "timestamptz", "date", "time"]),
    (aware, ["timestamptz", "timestamp", "date", "timetz"]),
    (lambda random: naive(random).time(), ["time"]),
    (lambda random: naive(random).time().replace(tzinfo=offset(random)), ["timetz", "time"]),
    (duration, ["interval"]),
    (lambda random: UUID(int=random.getrandbits(128)), ["uuid"]),
    (host, ["inet"]),
    (interface, ["inet"]),
    (lambda random: interface(random).network, ["cidr"]),
]
"""Each generator, and the types of the columns that its values are written to."""


def writes(random):
    """Yield a column's type and a value for it."""
    for make, columns in KINDS:
        for column in columns:
            yield column, make(random)
        yield f"{columns[0]}[]", [make(random), None, make(random)]
        yield f"{columns[0]}[]", [[make(random)], [make(random)]]
    yield "pair", (random.choice([None, text(random)]), random.choice([None, text(random)]))
    yield "pair[]", [(text(random), text(random))]


def reads(random):
    """Yield an expression and its parameters, for the values that no parameter stands for."""
    # Unlike in a timedelta, each field has a sign of its own.
    fields = [number(random, 400), number(random, 99), number(random, 10**8) / 1e6]
    yield "make_interval(days => %s, hours => %s, secs => %s)", fields
    yield "row(%s::text, NULL, row(%s::text, 1), NULL)", [text(random), text(random)]
    yield "ARRAY[row(%s::text)]", [text(random)]
    yield "array_fill(%s::text, '{2}', '{0}')", [text(random)]
    yield "jsonb_build_array(%s::text, %s::bigint)", [text(random), number(random, 10**18)]
    yield "tsrange(%s, NULL, '()')", [naive(random)]
    yield "ARRAY[tstzrange(NULL, %s, '(]'), 'empty']", [aware(random)]
    yield "daterange(%s, '9999-01-01')", [naive(random).date()]
    yield "numrange(%s, NULL)", [decimal(random)]
    yield "greatest(%s, %s)", [number(random, 10**10), number(random, 100)]
    yield "'[1, 2, 3]'::jsonb -> %s", [number(random, 2)]
    yield "7 / abs(%s)", [random.randint(1, 9)]
    yield "abs(%s)", [-(2**53) - random.randint(1, 9)]
    yield "7 / %s", [Decimal(random.randint(1, 9))]
    yield "md5(%s)", [random.randbytes(3)]


def comparable(value):
    """Return a value with its type. The drivers differ in the classes of their ranges and time zones."""
    if isinstance(value, list):
        return [comparable(item) for item in value]
    if hasattr(value, "bounds"):
        is_empty = getattr(value, "is_empty", False) or getattr(value, "isempty", False)
        return "empty" if is_empty else (comparable(value.lower), comparable(value.upper), value.bounds)
    if isinstance(value, datetime) and value.tzinfo:
        return value.astimezone(UTC).isoformat()
    if isinstance(value, time):
        return value.isoformat()
    return repr(value)


def write_all(cases, table, cursor):
    for index, (column, value) in enumerate(cases):
        cursor.execute(f'INSERT INTO {table} (id, "{column}") VALUES (%s, %s)', [index, value])


def read_all(queries, cursor):
    return [comparable(fetch(query, values, cursor)) for query, values in queries]


@pytest.mark.parametrize(("driver", "is_direct"), [("string", True), ("pg8000", False)], ids=["direct", "pgbouncer"])
@pytest.mark.parametrize("seed", range(len(STYLES)))
async def test_random_values_are_written_and_read_as_by_psycopg_in_any_style(bank, driver, is_direct, seed):
    random = Random(f"{seed} {driver}")
    cases = [case for _ in range(ROUNDS) for case in writes(random)]
    columns = ", ".join(f'"{column}" {column}' for column in dict(cases))
    bank.sql("CREATE TYPE pair AS (a text, b text)")
    bank.sql(f"CREATE TABLE ours (id int PRIMARY KEY, {columns}); CREATE TABLE theirs (LIKE ours INCLUDING ALL)")
    for name, value in zip(("DateStyle", "IntervalStyle", "bytea_output", "TimeZone"), STYLES[seed], strict=True):
        bank.sql(f"ALTER DATABASE {bank.name} SET {name} = '{value}'")
    queries = [(f'SELECT "{column}" FROM theirs WHERE id = %s', [index]) for index, (column, _) in enumerate(cases)]
    queries += [(f"SELECT {expression}", values) for _ in range(ROUNDS) for expression, values in reads(random)]

    with closing(bank.connector("psycopg")(autocommit=True)) as reference, pgbouncer(bank.server) as port:
        reference.execute("SET DateStyle = ISO; SET IntervalStyle = postgres")  # psycopg reads no other styles
        write_all(cases, "theirs", reference.cursor())
        expected = read_all(queries, reference.cursor())
        async with steps(bank.connector(driver, port=None if is_direct else port)) as run:
            await run(partial(write_all, cases, "ours"))
            found = await run(partial(read_all, queries))
        different = reference.execute("SELECT id FROM ours JOIN theirs USING (id) WHERE ours::text <> theirs::text")
        assert [cases[index] for (index,) in different] == []
        assert reference.execute("SELECT count(*) FROM ours").fetchone() == (len(cases),)
    assert [row for row in zip(queries, found, expected, strict=True) if row[1] != row[2]] == []


@pytest.mark.parametrize("style", [style for _, style, _, _ in STYLES])
async def test_intervals_with_months_and_ranges_are_copied_exactly(bank, style):
    def copy(cursor):
        cursor.execute("SELECT * FROM original")
        cursor.executemany("INSERT INTO copied VALUES (%s, %s, %s, %s)", cursor.fetchall())

    bank.sql(f"ALTER DATABASE {bank.name} SET IntervalStyle = {style}")
    bank.sql("""
        CREATE TABLE original AS SELECT make_interval(months => m, days => d, secs => s) AS span,
            tstzrange(now(), NULL) AS since, int4multirange(int4range(1, 3), int4range(5, 7)) AS parts, point(m, s)
        FROM unnest('{-14, -1, 0, 12, 25}'::int[]) m, unnest('{-3, 0, 1}'::int[]) d,
            unnest('{-3723.000001, -0.5, 0, 1, 90000.25}'::float8[]) s;
        CREATE TABLE copied (LIKE original)
    """)
    async with steps(bank.url) as run:
        await run(copy)
    shown = "SELECT extract(epoch FROM timestamp '2026-01-31' + span), (since, parts, point)::text FROM"
    assert bank.sql(f"{shown} copied") == bank.sql(f"{shown} original")


# --- refusals and adapters ---------------------------------------------------------------------------


async def test_value_that_cannot_be_converted_gets_a_no_vote_with_the_cause(bank):
    unreadable = ["'infinity'::date", "'0044-03-15 BC'::date", "'0044-03-15 BC'::timestamptz", "'24:00'::time"]
    unreadable += ["'12026-04-03'::timestamp", "tsrange('2026-01-01', 'infinity')", "'2000000000 days'::interval"]
    unwritable = [{1}, PurePosixPath("a"), [object()], time(tzinfo=ZoneInfo("Asia/Tokyo"))]
    unwritable.append([datetime.now(UTC), datetime.min])
    async with steps(bank.url) as run:
        for expression in unreadable:
            with pytest.raises(TransactionAborted, match=r"Python cannot hold.*cast the column to text"):
                await run(partial(fetch, f"SELECT {expression}", []))
        with pytest.raises(TransactionAborted, match="changed DateStyle"):
            await run(partial(fetch, "SET LOCAL DateStyle = 'SQL, DMY'; SELECT date '2026-04-03'", []))
        for value in unwritable:
            with pytest.raises(TransactionAborted, match=r"apply\(\) has passed a"):
                await run(partial(fetch, "SELECT %s::text", [value]))


async def test_parameter_that_is_refused_sends_nothing_so_apply_may_go_on(bank):
    def apply(cursor, operation):
        with suppress(TypeError):
            cursor.execute("SELECT %s::jsonb", [{"price": Decimal(1)}])
        with suppress(UnicodeError):
            cursor.execute("SELECT %s::text", ["\ud83d"])
        change(cursor, operation)

    async with nodes(bank.url, apply) as [node]:
        await order(node, {ANN: 1})
        assert await bank.balances() == {"ann": 101, "bob": 100}


async def test_values_that_only_pg8000_accepts_keep_their_meaning(bank):
    size, colour = IntEnum("Size", ["small"]), StrEnum("Colour", ["RED"])
    bank.sql("INSERT INTO accounts VALUES ('42', 7)")
    async with steps(bank.url) as run:
        for _ in range(2):
            assert await run(partial(fetch, "SELECT amount FROM accounts WHERE key = %s", [42])) == 7
        assert await run(partial(fetch, "SELECT %s::jsonb", [{"a": [None]}])) == {"a": [None]}
        assert await run(partial(fetch, "SELECT %s::int || %s", [size.small, colour.RED])) == "1red"
        assert await run(partial(fetch, "SELECT '{1}'::bigint[] = %s", [[1]])) is True
        assert await run(partial(fetch, "SELECT 1e20 + %s", [0.1])) == Decimal("100000000000000000000.1")


async def test_copy_and_input_sizes_work_on_a_connection_of_the_legacy_interface(bank):
    from pg8000 import legacy

    def copy(cursor):
        cursor.execute("COPY accounts FROM STDIN", stream=StringIO("eve\t5\n"))
        cursor.execute("COPY (SELECT amount FROM accounts WHERE key = 'eve') TO STDOUT", stream=output)
        cursor.setinputsizes(20)
        return fetch("SELECT pg_typeof(%s)::text", [1], cursor)

    output, usual = StringIO(), bank.connector("pg8000")
    async with steps(partial(legacy.Connection, *usual.args, **usual.keywords)) as run:
        assert (await run(copy), output.getvalue()) == ("bigint", "5\n")


async def test_adapters_of_the_program_are_kept_and_apply_within_lists(bank):
    def connect():
        connection = bank.connector("pg8000")()
        connection.register_in_adapter(869, str)
        connection.register_out_adapter(date, lambda value: str(value.year))
        connection.register_out_adapter(PurePosixPath, str)
        return connection

    async with steps(connect) as run:
        assert await run(partial(fetch, "SELECT '10.0.0.1/8'::inet", [])) == "10.0.0.1/8"
        assert await run(partial(fetch, "SELECT '10.0.0.0/8'::cidr", [])) == ip_network("10.0.0.0/8")
        assert await run(partial(fetch, "SELECT %s::int", [date(2026, 4, 3)])) == 2026
        assert await run(partial(fetch, "SELECT %s::text[]", [[PurePosixPath("a,b")]])) == ["a,b"]


@pytest.mark.parametrize("is_direct", [True, False], ids=["direct", "pgbouncer"])
async def test_pgtz_and_pgdatestyle_apply_to_each_transaction(bank, monkeypatch, is_direct):
    monkeypatch.setenv("PGTZ", "Asia/Tokyo")
    monkeypatch.setenv("PGDATESTYLE", "SQL, DMY")
    with pgbouncer(bank.server) as port:
        async with steps(bank.connector("string", port=None if is_direct else port)) as run:
            for _ in range(2):
                moment = await run(partial(fetch, "SELECT %s::timestamptz", ["03/04/2026 09:00"]))
                assert moment == datetime(2026, 4, 3, tzinfo=UTC)
