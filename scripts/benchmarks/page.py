"""The benchmark page and the README's table, as functions of the samples."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from operator import mul, truediv
from statistics import median, quantiles
from typing import Any

from .repetitions import Samples
from .sections import LOADS
from .whole import embedded_rows, group_rows, store_rows

Cell = Callable[[Samples, str], str]
"""Returns a column's text for a peer. Raises KeyError if that was not measured."""

_HEAD = """\
# Benchmarks

`make bench` generates this page, and keeps the samples in `docs/bench/samples.json`. Each section comes from one run.
The main run was on {date}, under Linux on {machine}, with {versions}.
{later_runs}\

Unless a section says otherwise, client and server are separate processes on one machine, connected by loopback TCP. On
another machine, even the ratios between cases can differ by much more than the confidence intervals shown here.

The machine's speed drifts, so the cases that a table compares are measured alternately. After a warm-up, each
*repetition* runs every case once, and each figure is the median of the repetitions. The sections on overload,
isolation and actors do not alternate: they finish one row before they start the next.

In one repetition, a case runs for about {seconds:g} s. The cases that only encode or decode a message get less time.
Fan-out, server threads and most cluster benchmarks get more time.

The tables use this notation:

- **n** is the number of repetitions.
- **A pair** such as 40/50 µs gives the CPU time per call of the **client/server**, each summed over all its threads.
- **×** marks a ratio to the figure in the table's first row, unless the section names another baseline. The ratio is
  computed within each repetition, before the median is taken.
- **±** gives the approximate 95 % confidence interval of the median: 1.57 times the interquartile range, divided by the
  square root of the number of repetitions. A pair shows the wider of its two intervals.
- ***orbit_net*** is a program that uses the native API. ***adapter*** is the grpcio program, run unchanged on
  orbit_net's [grpcio adapter](../migration/grpcio.md).

[More benchmarks](../bench/details.md) has all other tables, from overload and TLS to memory and actors. Among them are
further cases in which other libraries win, such as [large transactions](../bench/details.md#large-transactions),
[Raft entries](../bench/details.md#appending-raft-entries), [writes to a bare Raft group](../bench/details.md#raft),
[blocking calls](../bench/details.md#blocking-clients-and-handlers) and [start-up](../bench/details.md#start-up).

"""
_FOOT = """\
## Floors

A *floor* is a cost that no design in pure Python can avoid:

- **Start-up** includes importing orbit_net's dependencies.
- **A blocking call** must be handed to the event loop's thread and back.
- **Wide messages** need a step in Python for each field.
- **One connection** is served by a single thread on each side, so the CPU time of a request limits its rate. The 50,000
  requests a second that the Orbit-RS documentation expects on one connection leave 20 µs for each. CPython needs more.
  Invocations on PyPy with trio need the least, and whether they reach that rate depends on the machine: compare the
  [measured rates](#rates-and-latencies-beside-those-of-orbit-rs). PyPy needs some seconds of
  [warm-up](#the-warm-up-of-pypy), and its slowest invocations take longer than CPython's.

Higher rates need [several processes](../grpc/server.md#several-cores), each with its own core and connection. The table
shows how many cores of the clients/servers 100,000 requests a second keep busy. It is computed from the CPU times of
[the four transports](#the-four-transports).

{cores}\

## Measuring

| Command | Result |
|---|---|
| `make bench` | both pages |
| `python scripts/bench.py --only raft` | prints one section; `--write` also stores it |
| `python scripts/bench.py --only isolation --rows 'gzip.*trio'` | prints the rows whose label matches |
| `python scripts/bench.py --render` | both pages, from the stored samples |
| `python scripts/raft_kill.py` | Raft's failover time |
| `make profile WORK=unary` | where client and server spend their CPU time |

`make bench` measures etcd and PostgreSQL only if they are installed. It measures PyPy and free-threaded Python only
after you have run `make python-pypy python-3.14t`.
"""
_DETAILS_HEAD = """\
# More benchmarks

`make bench` generates this page too. [Benchmarks](../reference/benchmarks.md) has the machine, the method and the
notation.
"""
_DETAILS_FOOT = """\
## Reloading nginx

This test counts the calls that the web client loses when it calls through nginx 1.22, and nginx is reloaded 200 times.
Over HTTP/2, the client lost none of 10,944 calls. Over HTTP/1.1, it lost 28 of 11,340, all before they reached the
server. No call ran twice.

Each protocol had four callers with TLS and four without. The test ran on loopback, on two busy AMD EPYC cores. `make
bench` does not repeat this measurement. To repeat it, run `RELOADS=200 pytest -s tests/interop/test_nginx_reload.py -k
asyncio`.
"""
_MAIN = ("transports", "expected", "warm-up", "typical", "stores", "group", "raft-restart", "transactions")
"""The sections of the first page. They include cases in which a peer wins, and the page links to more of those."""
_TRANSPOSED = ("stores", "group", "embedded")
"""The sections with so many workloads that those are the rows."""
_SIDES = ("cpu_us", "server_us")


def _figure(value: float) -> str:
    """Format a number with at most three significant digits."""
    return f"{value:.1f}" if value < 10 else f"{float(f'{value:.3g}'):,.0f}"


def _medians(series: Sequence[Sequence[float]], show: Callable[[float], str], unit: str) -> str:
    """Format the median of each series, and the widest of their confidence intervals (McGill, Tukey and Larsen)."""
    text = "/".join(show(median(values)) for values in series) + unit
    if (repetitions := len(series[0])) < 3:
        return text
    spread = max((high - low) / (middle or 1) for low, middle, high in map(quantiles, series))
    return f"{text} ±{157 * spread / repetitions**0.5:.0f} %"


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


def _lone_latency(samples: Samples, peer: str) -> str:
    return _medians([[1_000 / rate for rate in samples[peer]["one"]["rate"]]], _figure, " ms")


def _cost_and_rate(work: str, samples: Samples, peer: str) -> str:
    return f"{_value(work, ['total_us'])(samples, peer)}, {_figure(median(samples[peer][work]['rate']))}/s"


def _store_cost(work: str, samples: Samples, peer: str) -> str:
    """Return a store's cost and rate. PySyncObj's are those of the setting with the lowest median of CPU time."""
    figures = samples[peer][work]
    if "total_us" in figures:
        return _cost_and_rate(work, samples, peer)

    def series(setting: str, name: str) -> list[float]:
        return figures[store_rows.figure_with(setting, name)]

    best = min(store_rows.PYSYNCOBJ_SETTINGS, key=lambda setting: median(series(setting, "total_us")))
    chosen = {name: series(best, name) for name in ("total_us", "rate")}
    return f"{_cost_and_rate(work, {peer: {work: chosen}}, peer)} ({best})"


def _rate_in(second: int, samples: Samples, peer: str) -> str:
    return _figure(dict(enumerate(samples[peer]["stream"]["rate"], 1))[second])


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


def _median_stall(samples: Samples, peer: str) -> str:
    return f"{_figure(median(samples[peer]['trial']['ms']))} ms"  # no interval: the samples have two modes


def _worst_stall(samples: Samples, peer: str) -> str:
    return f"{_figure(max(samples[peer]['trial']['ms']))} ms"


def _survival(samples: Samples, peer: str) -> str:
    figures = samples[peer]["trial"]
    if not all(figures["survived"]):
        return "no"
    return "with `MemoryError`" if any(figures["memory_errors"]) else "yes"


_elapsed = partial(_relative, names=["ms"], unit=" ms")
_rate = partial(_value, names=["rate"], unit="")
_latency = partial(_value, names=["p50_us", "p99_us", "p99.9_us"], unit=" ms", per=1_000)
_TYPICAL = {
    "one-row": "1 row, one at a time",
    "rows-1": "1 row",
    "rows-20": "20 rows",
    "rows-100": "100 rows",
    "vectors": "16 vectors",
}
_LARGE = {"1,000 rows": _relative("rows-1000", unit=" ms", per=1_000)}
_BULK = {"64 KiB": _relative("pipelined-64kib"), "1 MiB": _relative("pipelined-1mib")}
_START = {"CPU": _relative("start", ["cpu_ms"], " ms"), "elapsed": _relative("start", ["wall_ms"], " ms")}
_WEB = {"one at a time": "one-string", "16 in flight": "string"}
_CALLERS = {"1 caller": "one", "64 callers": "many"}
_DATABASES = {"1 caller": "one", "32 callers": "many", "hot account": "hot"}
_TRANSFERS = {**_CALLERS, "hot account": "hot"}

TABLES: dict[str, tuple[str, str, Mapping[str, Cell]]] = {
    "transports": (
        "The four transports",
        """*orbit_net* uses the services, the senders and the pool of `orbit_net.orbit_rs`. *grpcio* is a plain program
        on `grpc.aio`, with the same protos and protobuf in C. It builds each message from tuples and sets a timeout,
        but has no retries, metrics or checks of its input. *PyPy* is the orbit_net program on that interpreter, after
        its [warm-up](#the-warm-up-of-pypy). One process serves all nodes.

        The figures for `OpenStream` are per invocation, each of another actor. orbit_net's stream
        [shares writes](../grpc/streams.md#when-a-message-is-sent). The targets of a Commit are on three nodes.""",
        {
            "`OpenStream`, 64 in flight": _relative("stream"),
            "its invocations per second": _relative("stream", ["rate"], ""),
            "pooled `Check`, 64 callers": _relative("check"),
            "Prepare, 64 callers": _relative("prepare"),
            "Commit to 10": _relative("targets-10"),
            "heartbeat to 4": _relative("heartbeat"),
        },
    ),
    "lists": (
        "Large transactions",
        """The programs of [The four transports](../reference/benchmarks.md#the-four-transports) broadcast a Commit to
        many *targets*, or send one actor a Prepare with many *operations*.
        *Changing* targets are taken in turn from 20,000 actors. The grpcio server awaits its participants one by one,
        whereas in orbit_net a slow participant does not delay the others.""",
        {
            f"{size:,} {kind}": _relative(f"{kind}-{size}")
            for kind in ("targets", "changing", "operations")
            for size in (100, 1_000)
        },
    ),
    "entries": (
        "Appending Raft entries",
        """The same programs send entries of 100 bytes. orbit_net's server is a real follower, with its log in memory.
        The grpcio server only parses the entries and appends them to a queue.""",
        {f"{size} entries": _relative(f"entries-{size}") for size in (64, 640)},
    ),
    "followers": (
        "Heartbeats to many followers",
        """The same programs send a Raft heartbeat to 40 nodes, each on its own connection.""",
        {"heartbeat to 40": _relative("heartbeat")},
    ),
    "expected": (
        "Rates and latencies beside those of Orbit-RS",
        """The "Performance Characteristics" in the Orbit-RS documentation expect 10,000 to 50,000 requests a second on
        one connection, and 80,000 of 1 kB where a link of 1 Gbit/s is the limit. On a local network, they expect a
        latency of 0.5 to 1 ms at p50, and 2 to 5 ms at p99.

        The table shows the same programs on one loopback connection, with 64 requests in flight or with 1 caller.
        A latency is given as p50/p99/p99.9, from samples of 2 s. Each process holds 20,000 actor references, so
        garbage collection shows in the tail. In the row `gc.freeze()`, both processes
        [freeze](process.md#garbage-collection) the objects of their start.
        Orbit-RS also expects 100 to 500 kB per connection: see
        [memory](../bench/details.md#memory-per-idle-connection).""",
        {
            "invocations of 1 kB per second": _rate("stream-1kb"),
            "their latency": _latency("stream-1kb"),
            "checks per second": _rate("check"),
            "their latency, 64 callers": _latency("check"),
            "1 caller": _latency("one-check", unit=" µs", per=1),
        },
    ),
    "warm-up": (
        "The warm-up of PyPy",
        """PyPy compiles the code that runs often, so a new process starts slowly. The table shows the invocations on
        one `OpenStream` in single seconds of load, counted from the start of both processes. Each figure is a single
        sample.""",
        {f"second {number}": partial(_rate_in, number) for number in (1, 2, 3, 4, 8, 12)},
    ),
    "pool": (
        "The connection pool",
        """The server echoes 100 bytes, with 64 calls in flight on asyncio. Every call has the pool's default timeout.

        Orbit-RS expects 100,000 to 500,000 requests a second from ten connections. Here, one thread serves all of a
        pool's connections, so more connections add no throughput (see
        [Floors](../reference/benchmarks.md#floors)).""",
        {"CPU": _relative("unary"), "calls/s": _rate("unary")},
    ),
    "typical": (
        "Typical calls",
        """These calls imitate an application: the server builds a reply from Python values, and the client reads
        every field. Each call has a deadline, a 600-byte authentication token and new trace headers.

        The columns name the content of the reply:

        - A *row* is a message with seven fields, which include a nested message, a timestamp and a map. All rows
          have the same shape, except in the column of varied rows.
        - *Varied* rows have texts of random lengths with accents, numbers of up to eight digits, timestamps with
          microseconds, up to three tags and two labels, and some fields unset.
        - A *vector* has 1,536 floats.

        The number of calls that the client keeps in flight depends on the column:

        - 1 call in the column *one at a time*;
        - 32 calls for replies of 1 or 20 rows;
        - 8 calls for replies of 100 rows, and for vectors;
        - 2 calls for replies of 1,000 rows.

        The table compares these programs:

        - *orbit_net* uses its own generated messages, in pure Python.
        - *grpcio* and *adapter* use protobuf in C, and make their calls through `grpc.aio`.
        - `_pb2` also uses protobuf in C, but makes its calls through orbit_net's native API.""",
        {title: _relative(work) for work, title in _TYPICAL.items()}
        | _LARGE
        | {"100 varied rows": _relative("varied-100")},
    ),
    "pure": (
        "Typical calls with protobuf in pure Python",
        """These are the [typical calls](../reference/benchmarks.md#typical-calls) again, with
        `PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=python`. That setting does not affect orbit_net's own generated
        messages, so the table has no rows for them.""",
        {title: _relative(work) for work, title in _TYPICAL.items() if work != "one-row"} | _LARGE,
    ),
    "arrays": (
        "Vectors as NumPy arrays",
        """This benchmark repeats the column "16 vectors" of [Typical calls](../reference/benchmarks.md#typical-calls),
        where each reply has 16 vectors of 1,536 floats. Here, client and server keep the vectors in NumPy arrays.
        orbit_net's messages are generated with `--arrays`.""",
        {"16 vectors": _relative("numpy")},
    ),
    "fan-out": (
        "Fan-out",
        """The server publishes a message of 20 rows to 1,000 subscribers, whose streams share 50 connections. The
        table shows the server's CPU time per delivery to one subscriber. The grpcio server has a queue per
        subscriber, and the orbit_net server calls `broadcast`.""",
        {"per delivery": _relative("publish", ["server_us"])},
    ),
    "idle-streams": (
        "Idle streams",
        """The servers of the fan-out benchmark get 10,000 idle subscribers. The table shows how much a server's
        resident memory grows per stream, measured once.""",
        {"per stream": _relative("idle", ["server_kb"], " kB")},
    ),
    "threads": (
        "Server threads on free-threaded Python",
        """The server runs with `serve_workers(threads=True)`, and replies to each call with 100 rows. The client
        keeps 32 calls in flight on 16 connections.

        To use little CPU time, the client replays prepared HTTP/2 frames. It still shares the machine with the
        server, so two server threads can double the call rate only on three or more cores.""",
        {
            "server CPU per call": _relative("rows-100", ["server_us"]),
            "calls/s": _relative("rows-100", ["rate"], ""),
            "cores that the server used": _busy_cores,
        },
    ),
    "large": (
        "Importing a large API",
        """A new process loads the library, then imports 2,000 message classes from cached bytecode, and uses three
        of them. The table leaves out the cost of loading the library.""",
        {"CPU": _relative("import", ["cpu_ms"], " ms"), "memory": _relative("import", ["size_mb"], " MB")},
    ),
    "codec": (
        "Messages without a call",
        """The table shows the CPU time to encode or decode one message. A *wide* message has 200 fields, of which 5
        are set. In the last column, protobuf in C is far ahead, because it creates Python objects only for the
        fields that the program reads.""",
        {
            "wide, encode": _value("wide-encode", ["cpu_us"]),
            "wide, decode": _value("wide-decode", ["cpu_us"]),
            "parse 100 rows, read one field": _value("one-field", ["cpu_us"]),
        },
    ),
    "raw": (
        "Calls and streams without a codec",
        """The server echoes raw bytes: 100 bytes per message, except in the column *3 MB*. For streams, the CPU
        time is per message and not per call. With *batch_writes*, both sides of a stream
        [share writes](../grpc/streams.md#when-a-message-is-sent). pygrpc-native is a server written in Rust, which
        orbit_net's client calls.""",
        {
            "one at a time": _relative("one-by-one"),
            "64 in flight": _relative("unary"),
            "calls/s at 64": _relative("unary", ["rate"], ""),
            "3 MB": _relative("3mb", unit=" ms", per=1_000),
            "stream, ping-pong": _relative("ping-pong"),
            "stream, pipelined": _relative("pipelined"),
        },
    ),
    "bulk": (
        "Streams of large messages",
        """The server echoes a pipelined stream of raw bytes. The CPU time is per message.""",
        _BULK,
    ),
    "bulk-tls": ("Streams of large messages over TLS", """These are the same streams, with TLS.""", _BULK),
    "link": (
        "A distant link",
        """The table shows how long transfers take over a simulated network, with default settings. A relay between
        client and server adds a round trip of 100 ms, limits the rate to 100 Mbit/s, and queues up to 200 ms of
        data. The relay models neither packet loss nor TCP slow start.

        - A *stream* carries 16 MB in 256 messages, *down* to the client or *up* to the server.
        - A *warm* transfer is the second of two identical transfers on one connection. The other transfers are the
          first on a connection that is already open.
        - The *16 replies* are requested concurrently.
        - A *small call beside a stream* shares its connection with a stream that the client is downloading. The
          column shows the median latency of such calls.
        - A percentage is the throughput from the request to the end of the transfer, as a share of the link's rate.
        - The *snapshot* column shows the time to add a Raft member, from connecting until the new member has
          restored the leader's snapshot.""",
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
        """The server gets a *load* of 0.8, 2 or 5 times its capacity. Calls arrive at random times, whether or not
        earlier calls have been answered. Each load runs for 2 s, and is then measured once for 8 s.

        The percentages are *goodput*: the rate of replies that arrive within their deadline of 1 s, as a share of the
        server's capacity. It can slightly exceed 100 %, because a call that starts within the 8 s counts even if its
        reply arrives after them.

        A sleep stands in for the work of a call. The capacity is computed from that sleep alone, without the
        runtime's own cost. There are three workloads:

        - *computes*: the handler blocks the event loop for 10 ms.
        - *waits*: the handler holds one of four slots of a pool for 40 ms. The orbit_net server uses
          `ConcurrencyLimit()`.
        - *three nodes*: a cluster hosts 300 durable actors, and stores their state in its built-in key space. Each
          call blocks a node's event loop for 20 ms.

        After each load, calls continue at a low rate for 3 s. *Recovery* is the time from the end of the load to
        the last of those calls that fails.

        The three nodes and their client share two cores, so their goodput at 5× varies widely. Their
        real capacity is below the computed one, and calls do not spread evenly, so some can fail even at 0.8×.""",
        {f"at {load}×": partial(_percent, load) for load in LOADS}
        | {
            "failed at 0.8×": lambda samples, peer: f"{max(samples[peer]['0.8']['failed']):g}",
            "failed health checks, at worst": partial(_worst, "failed_checks", ""),
            "recovery, at worst": partial(_worst, "recovery", " s"),
        },
    ),
    "isolation": (
        "Isolation",
        """This benchmark shows how much one abusive client harms a server and its other clients. For each row, the
        abusive client sends one kind of input in a loop to a new server with default settings. The grpc.aio server uses
        protobuf in C.

        The columns show the harm:

        - A *stall* is a period in which the server's event loop ran no timer.
        - The *other client* starts a small call every 20 ms, with a deadline of 1 s. Its median latency includes the
          calls that failed, each with the time until it failed.

        Each row is measured once, for 1.5 to 15 s. Within that range, the measurement stops as soon as one of the
        abusive client's calls has ended. For an input whose calls never end, it stops when the server's memory no
        longer grows.

        The server's address space (`RLIMIT_AS`) is limited to 1 GiB in the rows marked *1 GiB*. In the other rows, the
        limit is 4 GiB, or a third of the RAM if that is less.

        The other client's failures in the *1 GiB* rows vary widely from run to run.

        These are the inputs:

        - A compressed message has at most 17 kB, and expands to 4 MB.
        - *gzip of JSON* is sent over Connect, to a server with `web=True`.
        - In *name that the error repeats*, the handler fails with a status message that quotes a compressed request.
        - In *many messages on a unary call*, the client sends 256 messages of 1 MiB.
        - Each of the *open calls* sends a compressed message, which the handler keeps without ever responding.
        - In *flood of health checks*, the client keeps 800 checks in flight.
        - In the rows marked *1 GiB*, the client opens 100 calls on each of 256 connections.
        - Each of the *unfinished messages* stops after 3 of its 4 MB.""",
        {
            "longest stall": _value("trial", ["stall_ms"], " ms"),
            "other client, median": _value("trial", ["median_ms"], " ms"),
            "other client, failed": _failed_calls,
            "peak memory": _value("trial", ["peak_mib"], " MiB"),
            "server survives": _survival,
        },
    ),
    "options": (
        "TLS, compression and telemetry",
        """The table shows what each option costs, with one option enabled in each row. An orbit_net server echoes the
        requests of an orbit_net client, both on asyncio. The figures for traces include the cost of creating the
        caller's span context.""",
        {"100 bytes, 64 in flight": _relative("unary"), "10 kB of JSON, 16 in flight": _relative("text")},
    ),
    "gzip": (
        "Compression",
        """The server echoes each request. Both directions use gzip, at each library's default level.""",
        {"10 kB of JSON, 16 in flight": _relative("text")},
    ),
    "blocking": (
        "Blocking clients and handlers",
        """The client's threads share one channel, and the server echoes their requests. A request has 100 bytes,
        except in the column for 3 MB.""",
        {
            "1 thread": _relative("one-thread"),
            "8 threads": _relative("threads"),
            "3 MB, 1 thread": _relative("one-thread-3mb", unit=" ms", per=1_000),
        },
    ),
    "start": (
        "Start-up",
        """A new process imports the library, opens a blocking channel and makes one call. The times exclude the
        start of the Python interpreter.""",
        _START,
    ),
    "start-pool": (
        "Start-up with the pool",
        """A new process imports the pool and a stub from `orbit_net.orbit_rs`, makes one health check, and closes the
        pool. *grpcio* does the same with a channel of `grpc.aio`.""",
        _START,
    ),
    "web-server": (
        "Serving JSON over HTTP/1.1",
        """The table shows the server's CPU time per Connect call. connectrpc's client makes the calls, each with a
        string of 100 bytes, and with new `traceparent` and `x-request-id` headers. connectrpc's server runs on
        uvicorn with httptools and uvloop.""",
        {title: _relative(work, ["server_us"]) for title, work in _WEB.items()},
    ),
    "web-client": (
        "Calling over HTTP/1.1",
        """The table shows the client's CPU time per Connect call to an orbit_net server. Each call has a string
        of 100 bytes, encoded as binary protobuf, and new `traceparent` and `x-request-id` headers.""",
        {title: _relative(work, ["cpu_us"]) for title, work in _WEB.items()},
    ),
    "memory": (
        "Memory per idle connection",
        """The number of connections grows from 400 to 800, and each serves one call and then stays idle. The table
        shows the growth of resident memory per added connection, measured once.""",
        {side: _value("idle", [f"{side}_kb"], " kB") for side in ("client", "server")},
    ),
    "durable": (
        "Durable actors",
        """One node hosts 64 actors, and their callers run in the node's process. The table compares the rate of
        durable calls, per second, with two baselines:

        - A *bare write* uses no actor. It saves a record of the same size as an actor's, in the same store.
        - A *stateless call* goes to an actor that saves nothing.

        A durable call does the work of both baselines, so the last column gives its rate as a fraction of the slower
        baseline's rate.

        The key space and etcd each run with one member.""",
        {
            "bare writes": _rate("bare"),
            "stateless calls": _rate("stateless"),
            "durable calls": _rate("durable"),
            "durable ÷ the lower": _durable_share,
        },
    ),
    "activation": (
        "An actor's first call",
        """An actor's first call costs more than its second. The first call also chooses a node for the actor, and
        records that node in the directory. A durable actor also loads its state in the first call, and saves its
        state in both calls.

        A cell such as "3× of 500 µs" means that the second call takes 500 µs, and the first call three times as
        much. These are CPU times, summed over three nodes that use the Raft directory.""",
        {title: partial(_first_call, work) for title, work in _CALLERS.items()},
    ),
    "raft-messages": (
        "Raft messages per actor call",
        """The table counts the Raft messages, both requests and responses, that three nodes exchange for one actor
        call. The nodes use the Raft directory, where one write takes four messages. Each figure is the median of a
        series of calls that a follower makes one after another.

        The last column shows the cost of finding an actor that is already active. One follower has activated the
        actors, and the other follower then calls each of them for the first time.""",
        {
            "durable call": _value("durable", ["messages"], ""),
            "stateless first call": _value("first", ["messages"], ""),
            "first call from another node": _value("further", ["messages"], ""),
        },
    ),
    "raft": (
        "Raft",
        """The table shows writes per second, so higher is better. Each write has 100 bytes, and goes to the leader
        of three nodes that sync their logs to disk.""",
        {title: _relative(work, ["rate"], "") for title, work in _CALLERS.items()},
    ),
    "raft-restart": (
        "A rolling restart",
        """Each of three nodes gets SIGTERM and is started again, the leader first. One client writes without a pause,
        through a node whose turn it is not, and gives up a write after 1 s. The *stall* of a repetition is the
        longest time between two writes. Both programs have their default timing, and hand over the leadership
        before they exit.""",
        {"stall, median": _median_stall, "stall, worst": _worst_stall, "failed writes": _failed_calls},
    ),
    "stores": (
        "Beside PySyncObj and etcd",
        """Each store runs as three processes. A cell has the CPU time of all its processes for one call, with the
        callers and the heartbeats, and then the calls per second. A row names the call, the number of callers, and
        where they run.

        | Call | orbit_net | PySyncObj | etcd |
        |---|---|---|---|
        | *actor transfer*: move one unit, unless that overdraws | a `@transactional` method | a command | a `Txn` |
        | *actor read*: read a balance linearizably | the actor's `balance()` | a command | a `Range` |
        | *key-value put*: store 100 characters | `ReplicatedKeyValue.put` | a command | a `Put` |
        | *key-value get*: read those linearizably | `ReplicatedKeyValue.get` | a command | a `Range` |

        Each store holds 10,000 accounts, which are actors in orbit_net. Each caller of a transfer or an actor read
        walks through its own share of them, so consecutive calls go to different accounts. After each sample of
        transfers, the refusal of an overdraft and the sum of all accounts are checked. The key-value rows use no
        actors: each caller puts one key of its own, and all callers get the same key.

        **Only the rows with clients compare orbit_net and etcd like with like.** There, the callers of both are in a
        fourth process. With *four clients*, each of four processes has 16 callers, so fewer calls can share a message.
        On *a leader* or *a follower*, the callers of orbit_net and PySyncObj run inside that node, so those two compare
        like with like. etcd's callers are still in a fourth process, and its figures include that process and the
        requests from it.

        orbit_net has its default settings, and syncs its log before it acknowledges an entry, as etcd does.

        No setting of PySyncObj suits all rows, so each repetition runs three: as *shipped*, where entries leave with
        the heartbeat every 100 ms; with a heartbeat and a tick of *5 ms*; and *unbatched*. A cell names the setting
        with the lowest median of CPU time, and has both figures from it, so another setting may have a higher rate.
        Idle, it is as shipped. It has no read index, so a read is a command. It never syncs its journal, and can lose
        acknowledged writes in a power failure. Its first column adds that sync. Even then it does not sync its votes or
        snapshots, and has no checksums. It has no client for other processes.

        etcd's clients use `grpc.aio`, and call the leader unless the row names a follower. etcd cannot compute in a
        transaction, so a client reads all balances before the measured time, and remembers them. A transfer is then one
        `Txn`, which is etcd's best case.""",
        {work: partial(_store_cost, work) for work in store_rows.ROWS}
        | {"idle, CPU per second": _value(store_rows.IDLE, ["total_us"], " ms", per=1_000)},
    ),
    "group": (
        "Actor classes through each interface",
        """Three `EmbeddedNode`s run actor classes in three processes, with default settings. A cell has the CPU time
        of the nodes and the caller for one call, and then the calls per second. A row has one caller unless it names
        more.

        The callers of a *node* are tasks of the leader. Those of a *client* are in a fourth process, and so are the
        threads of the *blocking* client. Each command is a new process. A payment changes two wallets, and a row of a
        state is a dataclass with five fields. So is each of the 10,000 orders, which have one index. The nodes and the
        async client run on the column's event loop.""",
        {work: partial(_cost_and_rate, work) for work in group_rows.ROWS},
    ),
    "transactions": (
        "Whole transactions",
        """A transaction moves one unit between accounts on two nodes. A third process has the coordinator and the
        callers. The first three columns show the CPU time of all three processes per transaction. With a *hot account*,
        64 callers pay into the same one.

        Every program syncs each vote, decision and commit to disk before it sends or acknowledges it, with group
        commit. The caller waits for both acknowledgements, so a lone transaction takes five syncs, of which three are
        in sequence. The balances are checked after each sample.

        - *grpcio* is a plain two-phase commit on `grpc.aio`, with protobuf in C. It has locks and timeouts, but no
          recovery, resending, detection of duplicates or checkpoints.
        - *orbit_net* is `TransactionNode` with `StaticNodeResolver`.
        - *own resolver* has only `resolve_node` and `resolve_addressable`.""",
        {title: _relative(work, ["total_us"]) for title, work in _TRANSFERS.items()}
        | {"1 caller, coordinator/participants": _relative("one")}
        | {f"{title}, per second": _relative(work, ["rate"], "") for title, work in _TRANSFERS.items()}
        | {"1 caller, mean latency": _lone_latency},
    ),
    "embedded": (
        "The calls of an embedded node",
        """Three `EmbeddedNode`s run in three processes, with default settings, and sync their logs to disk. Each cell
        has the CPU time of all three for one call, and then the calls per second. That time includes the heartbeats.
        The callers are tasks of the leader, except in the rows with hosted actors or invocations, where they are
        those of one fixed node. An *own* actor is hosted on that node. The 1,000 rows are 75 kB of JSON.""",
        {work: partial(_cost_and_rate, work) for work in embedded_rows.ROWS},
    ),
    "postgres": (
        "Transactions between PostgreSQL databases",
        """A transaction updates one row in each of two databases of one server, through a service for each. A third
        process has the coordinator and the callers. All programs use pg8000 in threads, make the decision durable, and
        wait for both commits. With a *hot account*, 32 callers change the same rows. The CPU time is that of the three
        Python processes. The balances are checked after each sample.

        - *grpcio* is a plain two-phase commit on `grpc.aio`, without recovery, resending or detection of duplicates.
        - *orbit_net* has a `PostgresParticipant` for each database, and the coordinator's log in a folder.
        - *shared log* has that log in the first database, and one replica.
        - *two replicas* adds an idle one, so the actors are prepared one by one.""",
        {f"{title}, per second": _relative(work, ["rate"], "") for title, work in _DATABASES.items()}
        | {f"{title}, CPU": _relative(work, ["total_us"]) for title, work in _DATABASES.items()}
        | {"1 caller, mean latency": _lone_latency},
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
    repetitions = max(len(values) for peer in samples.values() for work in peer.values() for values in work.values())
    head = [f"n = {repetitions}", *columns]
    if name in _TRANSPOSED:
        head, *rows = map(list, zip(head, *rows, strict=True))
    return "\n\n".join([f"## {title}", re.sub("\n +", "\n", text), _table(head, rows)])


def _later_runs(data: Mapping[str, Any]) -> str:
    """Return a paragraph for each run that has added or replaced sections of the main one."""
    titles: dict[str, list[str]] = {}
    for name, run in data.get("later", {}).items():
        titles.setdefault("on {date}, on {machine}, with {versions}".format(**run), []).append(f"*{TABLES[name][0]}*")
    return "".join(f"\nA later run measured {', '.join(some)}.\nIt was {run}.\n" for run, some in titles.items())


def _cores(samples: Samples) -> str:
    """Return the table of the cores that 100,000 requests a second need: one for each 10 µs of a request."""
    columns = {"invocations": "stream", "pooled checks": "check", "Prepares": "prepare"}
    cells = [_value(work, unit="", per=10) for work in columns.values()]
    return _table(["cores", *columns], [[peer, *(_text(cell, samples, peer) for cell in cells)] for peer in samples])


def benchmarks(data: Mapping[str, Any]) -> str:
    """Return the main page."""
    sections = [section(name, data["sections"].get(name, {})) for name in _MAIN]
    foot = _FOOT.format(cores=_cores(data["sections"].get("transports", {})))
    return _HEAD.format(**data, later_runs=_later_runs(data)) + "\n".join([*filter(None, sections), foot])


def details(data: Mapping[str, Any]) -> str:
    """Return the page with the other sections."""
    sections = [section(name, data["sections"].get(name, {})) for name in TABLES if name not in _MAIN]
    return "\n".join([_DETAILS_HEAD, *filter(None, sections), _DETAILS_FOOT])


_HEADLINE = (
    ("Actor invocation on a stream", "transports", "orbit_net, asyncio", "`OpenStream`, 64 in flight"),
    ("Health check through the pool", "transports", "orbit_net, asyncio", "pooled `Check`, 64 callers"),
    ("Prepare of a transaction", "transports", "orbit_net, asyncio", "Prepare, 64 callers"),
    ("Whole durable transaction, 1 caller", "transactions", "orbit_net, asyncio", "1 caller, coordinator/participants"),
    ("Raft heartbeat to 4 nodes", "transports", "orbit_net, asyncio", "heartbeat to 4"),
    ("Reply of 1 row", "typical", "orbit_net, asyncio", "1 row"),
    ("Reply of 1,000 rows", "typical", "orbit_net, asyncio", "1,000 rows"),
    ("Commit to 1,000 actors", "lists", "orbit_net, asyncio", "1,000 targets"),
    ("Blocking call from one thread", "blocking", "orbit_net", "1 thread"),
)
"""The README's rows: each repeats a pair of ratios from the page, given by section, row and column."""


_BESIDE_ETCD = {"Transfer between two actors": "actor transfer", "Read of an actor": "actor read"}
_CALLERS = {
    "64 callers on one client": "64 on a client",
    "on four clients": "64 on four clients",
    "1 caller": "1 on a client",
}
"""The README's second table. A row and a column together name a row of the section "stores"."""


def readme(data: Mapping[str, Any], text: str) -> str:
    """Return the README ``text`` with new tables under its heading "Performance"."""
    later = data.get("later", {})
    caption = f"Measured by `make bench` in one run of {_origin(later.get('transports', data))}."
    if later.get("stores") != later.get("transports"):
        caption += f" The second table is from a run of {_origin(later.get('stores', data))}."
    before, after = re.split(r"(?<=## Performance\n\n)(?:(?:\|.*\n)+\n)+Measured by .*\n", text)
    return before + "\n".join([_beside_grpcio(data), _beside_etcd(data), caption + "\n"]) + after


def _origin(run: Mapping[str, Any]) -> str:
    """Return the release and the machine of a run."""
    release = run["versions"].partition(",")[0]
    return f"{release}, on {run['machine']}"


def _beside_etcd(data: Mapping[str, Any]) -> str:
    """Return the table of the actors' calls from a client, in percent of etcd's CPU time."""
    samples = data["sections"].get("stores", {})

    def share(work: str) -> str:
        ours, theirs = (samples[peer][work]["total_us"] for peer in ("orbit_net, asyncio", "etcd"))
        return f"{median(map(truediv, ours, theirs)) * 100:.0f} %"

    rows = []
    if {"orbit_net, asyncio", "etcd"} <= samples.keys():
        for title, call in _BESIDE_ETCD.items():
            rows.append([title, *(share(f"{call}, {callers}") for callers in _CALLERS.values())])
    return _table(["CPU time of all processes, where etcd's is 100 %", *_CALLERS], rows)


def _beside_grpcio(data: Mapping[str, Any]) -> str:
    """Return the table of the rows from one run: the one that measured the four transports."""
    later = data.get("later", {})
    rows = []
    for title, name, peer, column in _HEADLINE:
        if later.get(name) != later.get("transports"):
            continue
        cell = _text(TABLES[name][2][column], data["sections"].get(name, {}), peer)
        if pair := re.match(r"([\d.]+)/([\d.]+)×", cell):
            rows.append([title, *(f"{float(ratio) * 100:.0f} %" for ratio in pair.groups())])
    return _table(["CPU time, where grpcio's is 100 %", "Client", "Server"], rows)
