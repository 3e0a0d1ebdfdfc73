"""The benchmark page and the README's table, as functions of the samples."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from operator import mul, truediv
from statistics import median, quantiles
from typing import Any

from .rounds import Samples
from .sections import LOADS

Cell = Callable[[Samples, str], str]
"""Returns a column's text for a peer. Raises KeyError if that was not measured."""

_HEAD = """\
# Benchmarks

`make bench` generates this page, each section from one run, and keeps the samples in `docs/bench/samples.json`.
The last full run: {date}, Linux on {machine}; {versions}.

Client and server are separate processes on one machine, joined by loopback TCP. After a warm-up, the compared cases
take turns in rounds of at least {seconds:g} s each. A ratio is taken within each round, because the machine's speed
drifts. Each figure is the median of the rounds, and **±** is its approximate 95 % confidence interval: 1.57 times the
interquartile range, divided by the root of the number of rounds. For a pair it is the wider of the two.
It describes one machine: on another, the ratios can differ by much more.

A pair such as 40/50 is the CPU time per call of the **client/server**, in all threads. **×** is the ratio to the
table's first row. *orbit_net* is the native API, and *adapter* is the grpcio program, unchanged, on the
[adapter](../migration/grpcio.md).

"""
_FOOT = """\
## Floors

Some figures cannot be reached by any design in pure Python. These floors come from bare prototypes on two AMD EPYC
cores, with CPython 3.11. `make bench` does not repeat them.

- **A small call** without deadlines, metadata or cancellation takes 22 µs on the server, and 36 µs on the client.
- **A local actor call** takes 10 to 19 µs with a bare mailbox.
- **Start-up:** importing the dependencies alone takes as long as grpcio's whole start.
- **One blocking thread:** a hand-over between two threads takes 103 µs, so a bare call costs 1.04 times grpcio's.
- **Wide messages:** listing 200 values in Python takes twice as long as encoding them in C.

One connection is served by one thread on each side. So even the bare call stays at 28,000 to 38,000 calls a second, and
one connection cannot reach 50,000. For 100,000 calls a second, divide by the rate of one process. At about 100 µs for
each small call, that takes 10 to 12 [server processes](../grpc/workers.md), each with its own core and connection, and
about as many for the clients.

## Reloading nginx

In 200 reloads of nginx 1.22, the web client lost none of 8,066 calls over HTTP/2. Over HTTP/1.1 it lost 8 of 33,568
before they reached the server, and no call ran twice. Each protocol had four callers with TLS and four without, on
loopback and two busy AMD EPYC cores. `make bench` does not repeat this measurement; run
`RELOADS=200 pytest -s tests/interop/test_nginx_reload.py -k asyncio`.

## Measuring

| Command | Result |
|---|---|
| `make bench` | this page; also with etcd and PostgreSQL if installed, and after `make python-pypy python-3.14t` |
| `python scripts/bench.py --only raft` | prints one section; `--write` also stores it |
| `python scripts/bench.py --only isolation --rows 'gzip.*trio'` | prints the rows whose label matches |
| `python scripts/bench.py --render` | this page, from the stored samples |
| `python scripts/raft_kill.py` | Raft's failover time |
| `make profile WORK=unary` | where client and server spend their CPU time |
"""
_SIDES = ("cpu_us", "server_us")


def _figure(value: float) -> str:
    """Format a number with at most three significant digits."""
    return f"{value:.1f}" if value < 10 else f"{float(f'{value:.3g}'):,.0f}"


def _medians(series: Sequence[Sequence[float]], show: Callable[[float], str], unit: str) -> str:
    """Format the median of each series, and the widest of their confidence intervals (McGill, Tukey and Larsen)."""
    text = "/".join(show(median(values)) for values in series) + unit
    if (rounds := len(series[0])) < 3:
        return text
    spread = max((high - low) / (middle or 1) for low, middle, high in map(quantiles, series))
    return f"{text} ±{157 * spread / rounds**0.5:.0f} %"


def _value(work: str, names: Sequence[str] = _SIDES, unit: str = " µs", per: int = 1) -> Cell:
    return lambda samples, peer: _medians(
        [[one / per for one in samples[peer][work][name]] for name in names], _figure, unit
    )


def _ratios(*pairs: tuple[Sequence[float], Sequence[float]]) -> str:
    return _medians([list(map(truediv, *pair)) for pair in pairs], "{:.2f}".format, "×")


def _relative(work: str, names: Sequence[str] = _SIDES, unit: str = " µs", per: int = 1) -> Cell:
    """A column with the values of the first peer, and the ratios of the others to it."""

    def cell(samples: Samples, peer: str) -> str:
        first = next(iter(samples), "")
        if peer == first:
            return _value(work, names, unit, per)(samples, peer)
        return _ratios(*((samples[peer][work][name], samples[first][work][name]) for name in names))

    return cell


def _durable_share(samples: Samples, peer: str) -> str:
    bare, stateless, durable = (samples[peer][work]["rate"] for work in ("bare", "stateless", "durable"))
    return _ratios((durable, list(map(min, bare, stateless))))


def _busy_cores(samples: Samples, peer: str) -> str:
    figures = samples[peer]["rows-100"]
    return f"{median(map(mul, figures['rate'], figures['server_us'])) / 1e6:.2f}"


def _first_call(work: str, samples: Samples, peer: str) -> str:
    first, second = (samples[peer][work][name] for name in ("first_us", "second_us"))
    return f"{_ratios((first, second))} of {_figure(median(second))} µs"


def _percent(work: str, samples: Samples, peer: str) -> str:
    return f"{median(samples[peer][work]['percent']):.0f} %"


def _worst(name: str, unit: str, samples: Samples, peer: str) -> str:
    return f"{max(max(figures[name]) for figures in samples[peer].values()):g}{unit}"


def _snapshot(samples: Samples, peer: str) -> str:
    return f"{_value('snapshot', ['ms'], ' ms')(samples, peer)}, {_percent('snapshot', samples, peer)}"


def _failed_calls(samples: Samples, peer: str) -> str:
    figures = samples[peer]["trial"]
    return f"{sum(figures['failed']):g} of {sum(figures['calls_made']):,.0f}"


def _survival(samples: Samples, peer: str) -> str:
    figures = samples[peer]["trial"]
    if not all(figures["survived"]):
        return "no"
    return "with `MemoryError`" if any(figures["memory_errors"]) else "yes"


_elapsed = partial(_relative, names=["ms"], unit=" ms")
_rate = partial(_value, names=["rate"], unit="")
_TYPICAL = {
    "one-row": "1 row, one at a time",
    "rows-1": "1 row",
    "rows-20": "20 rows",
    "rows-100": "100 rows",
    "vectors": "16 vectors",
}
_LARGE = {"1,000 rows": _relative("rows-1000", unit=" ms", per=1_000)}
_WEB = {"one at a time": "one-string", "16 in flight": "string"}
_CALLERS = {"1 caller": "one", "64 callers": "many"}

TABLES: dict[str, tuple[str, str, Mapping[str, Cell]]] = {
    "typical": (
        "Typical calls",
        """The server builds a reply from Python values, and the client reads every field. Each call has a deadline, a
        600-byte token and new trace headers. A row has seven fields, with a nested message, a timestamp and a map. A
        vector has 1,536 floats. 32 calls are in flight; 8 for 100 rows and for vectors, and 2 for 1,000 rows.
        *Varied* rows have texts of random lengths with accents, numbers of up to eight digits, timestamps with
        microseconds, up to three tags and two labels, and some fields unset. The other rows all have one shape.

        *orbit_net* uses its own generated messages, in pure Python. The others use protobuf in C: *grpcio* through
        `grpc.aio`, and `_pb2` through the native API.""",
        {title: _relative(work) for work, title in _TYPICAL.items()}
        | _LARGE
        | {"100 varied rows": _relative("varied-100")},
    ),
    "pure": (
        "Typical calls with protobuf in pure Python",
        "The same calls with `PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=python`, which does not affect our own messages.",
        {title: _relative(work) for work, title in _TYPICAL.items() if work != "one-row"} | _LARGE,
    ),
    "arrays": (
        "Vectors as NumPy arrays",
        "The 16 vectors, which both programs keep in NumPy arrays. Our messages are generated with `--arrays`.",
        {"16 vectors": _relative("numpy")},
    ),
    "fan-out": (
        "Fan-out",
        """Server CPU per delivery of 20 rows to 1,000 streams on 50 connections. grpcio has a queue per subscriber, and
        orbit_net calls `broadcast`.""",
        {"per delivery": _relative("publish", ["server_us"])},
    ),
    "idle-streams": (
        "Idle streams",
        "The growth of the same servers' resident memory with 10,000 subscribers, measured once.",
        {"per stream": _relative("idle", ["server_kb"], " kB")},
    ),
    "threads": (
        "Server threads on free-threaded Python",
        """`serve_workers(threads=True)` builds the 100 rows for 32 calls in flight on 16 connections. The client
        replays frames, but it runs on the same cores: two threads can double the rate only on three or more.""",
        {
            "server CPU per call": _relative("rows-100", ["server_us"]),
            "calls/s": _relative("rows-100", ["rate"], ""),
            "cores that the server used": _busy_cores,
        },
    ),
    "large": (
        "Importing a large API",
        "A new process that has loaded the library imports 2,000 messages from cached bytecode, and uses three.",
        {"CPU": _relative("import", ["cpu_ms"], " ms"), "memory": _relative("import", ["size_mb"], " MB")},
    ),
    "codec": (
        "Messages without a call",
        """A wide message has 200 fields, of which 5 are set. In the last column protobuf in C is far ahead, because it
        creates Python objects only for what is read.""",
        {
            "wide, encode": _value("wide-encode", ["cpu_us"]),
            "wide, decode": _value("wide-decode", ["cpu_us"]),
            "parse 100 rows, read one field": _value("one-field", ["cpu_us"]),
        },
    ),
    "raw": (
        "Calls and streams without a codec",
        """An echo of 100 bytes, or of 3 MB. Streams are measured per message.
        pygrpc-native is a server in Rust, called by our client.""",
        {
            "one at a time": _relative("one-by-one"),
            "64 in flight": _relative("unary"),
            "calls/s at 64": _relative("unary", ["rate"], ""),
            "3 MB": _relative("3mb", unit=" ms", per=1_000),
            "stream, ping-pong": _relative("ping-pong"),
            "stream, pipelined": _relative("pipelined"),
        },
    ),
    "link": (
        "A distant link",
        """Elapsed time with default settings, through a relay with a round trip of 100 ms, 100 Mbit/s and a queue of
        200 ms. The relay models neither loss nor slow start. A stream has 16 MB in 256 messages, and
        *warm* follows the same transfer on its connection. Percentages are of the link's rate, from request to end. The
        snapshot's time is that of adding a Raft member, from connecting until it has restored the state.""",
        {
            "stream down": _elapsed("stream-down"),
            "stream down, warm": partial(_percent, "stream-down"),
            "stream up": _elapsed("stream-up"),
            "stream up, warm": partial(_percent, "stream-up"),
            "16 replies of 1 MB": _elapsed("replies"),
            "1 MB, warm": _elapsed("one-reply", names=["warm_ms"]),
            "small call beside a stream": _elapsed("beside"),
            "snapshot of 19 MB": _snapshot,
        },
    ),
    "overload": (
        "Overload",
        """Goodput: replies within a deadline of 1 s, as a share of capacity, measured once for 8 s after 2 s of load.
        Calls arrive at random whatever the replies do. A sleep stands in for the work, and the capacity leaves out the
        runtime's own cost. A handler that *computes* holds the event loop for 10 ms. One that *waits* holds one of four
        slots for 40 ms, in orbit_net behind `ConcurrencyLimit()`. The nodes have 300 durable actors on the key space,
        whose method holds the loop for 20 ms. Recovery is the time until the last failure in the 3 s after a load.""",
        {f"at {load}×": partial(_percent, load) for load in LOADS}
        | {
            "failed at 0.8×": lambda samples, peer: f"{max(samples[peer]['0.8']['failed']):g}",
            "failed health checks, at worst": partial(_worst, "failed_checks", ""),
            "recovery, at worst": partial(_worst, "recovery", " s"),
        },
    ),
    "isolation": (
        "Isolation",
        """One client sends an input in a loop to a new server with default settings. Another starts a small call every
        20 ms, with a deadline of 1 s; a failed call counts in the median with the time it took. A stall is the elapsed
        time in which the server's event loop ran no timer. Each row is measured once, for 1.5 to 15 s: until a call of
        the first client has ended or, if its calls stay open, until the server's memory stops growing.

        A compressed message has at most 17 kB, and expands to 4 MB. JSON is sent over Connect, with `web=True`. The
        unary call gets 256 messages of 1 MiB, and the flood keeps 800 checks in flight.

        In the rows marked *1 GiB*, that is the server's address space (`RLIMIT_AS`), and the client opens 100 calls on
        each of 256 connections. Their messages are compressed, or stop after 3 of 4 MB. The other servers have 4 GiB,
        or a third of the RAM if that is less. grpc.aio uses protobuf in C.""",
        {
            "longest stall": _value("trial", ["stall_ms"], " ms"),
            "other client, median": _value("trial", ["median_ms"], " ms"),
            "other client, failed": _failed_calls,
            "peak memory": _value("trial", ["peak_mib"], " MiB"),
            "server survives": _survival,
        },
    ),
    "options": (
        "TLS, compression, pools and telemetry",
        "The echo on asyncio, with one option at a time. Traces include creating the caller's span context.",
        {"100 bytes, 64 in flight": _relative("unary"), "10 kB of JSON, 16 in flight": _relative("text")},
    ),
    "gzip": (
        "Compression",
        "The echo with gzip in both directions, at each library's default level.",
        {"10 kB of JSON, 16 in flight": _relative("text")},
    ),
    "blocking": (
        "Blocking clients and handlers",
        "The echo of 100 bytes, or of 3 MB, on one channel.",
        {
            "1 thread": _relative("one-thread"),
            "8 threads": _relative("threads"),
            "3 MB, 1 thread": _relative("one-thread-3mb", unit=" ms", per=1_000),
        },
    ),
    "start": (
        "Start-up",
        "A new process imports the library, opens a blocking channel and makes one call. Python's start is excluded.",
        {title: _relative("start", [name], " ms") for title, name in (("CPU", "cpu_ms"), ("elapsed", "wall_ms"))},
    ),
    "web-server": (
        "Serving JSON over HTTP/1.1",
        """Server CPU per Connect call with a string of 100 bytes, from connectrpc's client. Each request has a new
        `traceparent` and `x-request-id`. connectrpc's server runs on uvicorn with httptools and uvloop.""",
        {title: _relative(work, ["server_us"]) for title, work in _WEB.items()},
    ),
    "web-client": (
        "Calling over HTTP/1.1",
        "Client CPU per Connect call to our server, with the same headers, and the same message in binary.",
        {title: _relative(work, ["cpu_us"]) for title, work in _WEB.items()},
    ),
    "memory": (
        "Memory per idle connection",
        "The growth of resident memory from 400 to 800 connections that have each served one call, measured once.",
        {side: _value("idle", [f"{side}_kb"], " kB") for side in ("client", "server")},
    ),
    "durable": (
        "Durable actors",
        """Calls per second on one node, with 64 actors and their callers in its process. A bare write saves a record of
        the same size through the same store. The key space and etcd have one member.""",
        {
            "bare writes": _rate("bare"),
            "stateless calls": _rate("stateless"),
            "durable calls": _rate("durable"),
            "durable ÷ the lower": _durable_share,
        },
    ),
    "activation": (
        "An actor's first call",
        """The first call against the second, in CPU time summed over three nodes with the Raft directory. The first
        places and claims the actor. A durable actor also loads its state then, and saves it in both calls.""",
        {title: partial(_first_call, work) for title, work in _CALLERS.items()},
    ),
    "raft-messages": (
        "Raft messages per actor call",
        """Requests and responses between three nodes with the Raft directory, as the median of consecutive calls from
        a follower. One write takes four. The further node is the other follower, which calls active actors.""",
        {
            "durable call": _value("durable", ["messages"], ""),
            "stateless first call": _value("first", ["messages"], ""),
            "first call from a further node": _value("further", ["messages"], ""),
        },
    ),
    "raft": (
        "Raft",
        "Writes of 100 bytes per second, to the leader of three nodes that sync their logs. Here, higher is better.",
        {title: _relative(work, ["rate"], "") for title, work in _CALLERS.items()},
    ),
    "transactions": (
        "Two-phase commit",
        "Transactions per second, with a coordinator and two participants that sync their logs.",
        {title: _rate(work) for title, work in _CALLERS.items()},
    ),
}
"""By section: the title, the text and the columns."""


def _text(cell: Cell, samples: Samples, peer: str) -> str:
    try:
        return cell(samples, peer)
    except KeyError:
        return "–"


def _table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    return "".join(f"|{'|'.join(row)}|\n" for row in (head, ["---", *["--:"] * (len(head) - 1)], *rows))


def section(name: str, samples: Samples) -> str:
    """Return a section of the page, or nothing if it has no samples."""
    title, text, columns = TABLES[name]
    rows = [[peer, *(_text(cell, samples, peer) for cell in columns.values())] for peer in samples]
    if not rows:
        return ""
    rounds = max(len(values) for peer in samples.values() for work in peer.values() for values in work.values())
    head = [f"{rounds} round{'s' * (rounds > 1)}", *columns]
    return "\n\n".join([f"## {title}", re.sub("\n +", "\n", text), _table(head, rows)])


def benchmarks(data: Mapping[str, Any]) -> str:
    """Return the whole page."""
    sections = [section(name, data["sections"].get(name, {})) for name in TABLES]
    return _HEAD.format(**data) + "\n".join([*filter(None, sections), _FOOT])


_HEADLINE = (
    ("Client/server CPU, reply of 1 row", "typical", "1 row"),
    ("100 rows", "typical", "100 rows"),
    ("1,000 rows", "typical", "1,000 rows"),
    ("Time for 16 MB at a round trip of 100 ms", "link", "stream down"),
    ("Useful work at twice the capacity", "overload", "at 2×"),
)
"""The README's rows: each repeats two cells of the page, given by section and column."""
_COMPARED = {
    "typical": ("grpcio", "orbit_net, asyncio"),
    "link": ("grpcio", "orbit_net"),
    "overload": ("computes: grpc.aio", "computes: orbit_net, asyncio"),
}


def readme(data: Mapping[str, Any], text: str) -> str:
    """Return the README ``text`` with a new first table under its heading "Performance"."""
    rows = [
        [title, *(_text(TABLES[name][2][column], data["sections"].get(name, {}), peer) for peer in _COMPARED[name])]
        for title, name, column in _HEADLINE
    ]
    table = _table([data["machine"], "grpcio", "orbit_net"], rows)
    before, after = re.split(r"(?<=## Performance\n\n)(?:\|.*\n)+", text)
    return before + table + after
