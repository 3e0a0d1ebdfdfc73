"""The peers and workloads that are measured together. The labels are those of the page's rows."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from .isolation import inputs
from .whole import embedded_rows, group_rows, store_rows


@dataclass(frozen=True, slots=True)
class Peer:
    """A client and its server. Each is ``module`` or ``module:NAME``, in ``peers`` unless it has a dot."""

    label: str
    client: str
    server: str | None = None
    """By default the same program as the client."""
    argument: str | None = None
    """Replaces the address, for a client that starts its own servers."""
    loop: str = "asyncio"
    server_loop: str | None = None
    adapter: bool = False
    pure: bool = False
    """Run google.protobuf in pure Python."""
    pypy: bool = False
    free_threaded: bool = False
    only: Sequence[str] = ()
    """Replaces the section's workloads."""


@dataclass(frozen=True, slots=True)
class Section:
    workloads: Sequence[str]
    peers: Sequence[Peer]
    stretch: float = 1
    """Multiplies the length of a sample."""
    apart: bool = False
    """Run one peer at a time, for clusters that are compared only with themselves: idle nodes also take CPU time."""
    timed: bool = True
    """If not, one repetition is enough, and the peers run concurrently."""
    has_protos: bool = False
    max_repetitions: int | None = None
    """For samples that take seconds and vary little."""
    warms_up: bool = True


def _loops(label: str, client: str, **fields: Any) -> list[Peer]:
    return [Peer(f"{label}, {loop}", client, loop=loop, **fields) for loop in ("asyncio", "trio")]


_TYPICAL = ("one-row", "rows-1", "rows-20", "rows-100", "rows-1000", "vectors")
_UNARY = ("one-by-one", "unary")
_PB2 = [
    Peer("grpcio", "typical:GRPCIO"),
    *_loops("adapter", "typical:GRPCIO", adapter=True),
    *_loops("`_pb2`", "typical:PB2"),
]
_PUBLISHERS = [
    Peer("grpcio", "fan_out", "fan_out:GRPCIO"),
    *(Peer(f"orbit_net, {loop}", "fan_out", "fan_out:OURS", server_loop=loop) for loop in ("asyncio", "trio")),
]
_MESSAGES = [
    Peer("protobuf in C", "messages", argument="{}_pb2"),
    Peer("protobuf in Python", "messages", argument="{}_pb2", pure=True),
    Peer("orbit_net", "messages", argument="ours.{}"),
]
_TRANSPORTS = [
    Peer("grpcio", "benchmarks.transports.grpcio_client", "benchmarks.transports.grpcio_server"),
    *_loops("orbit_net", "benchmarks.transports.orbit"),
]
_ON_PYPY = _loops("PyPy", "benchmarks.transports.orbit", pypy=True)
_BULK = ("pipelined-64kib", "pipelined-1mib")
_STORES = ("SQLite", "key space", "etcd", "PostgreSQL")
_IN_PROCESS = (*(work for work, row in store_rows.ROWS.items() if row.is_on_node), store_rows.IDLE)
LOADS = ("0.8", "2", "5")


def _overloaded(work: str) -> list[Peer]:
    ours = f"overload:{work.upper()}"
    return [
        Peer(f"{work}: grpc.aio", "overload", f"overload:GRPCIO_{work.upper()}"),
        *(Peer(f"{work}: orbit_net, {loop}", "overload", ours, server_loop=loop) for loop in ("asyncio", "trio")),
    ]


def _abused(name: str) -> list[Peer]:
    sides = {} if inputs.ALL[name].json else {"grpc.aio": "grpc.aio"}
    loops = ["asyncio"] if name in inputs.CROWDS else ["asyncio", "trio"]  # those trials are long
    sides |= {f"orbit_net, {loop}": loop for loop in loops}
    return [
        Peer(f"{name}: {label}", "benchmarks.isolation.trial", argument=f"{name}: {side}")
        for label, side in sides.items()
    ]


SECTIONS = {
    "transports": Section(
        ("stream", "check", "prepare", "targets-10", "heartbeat"), [*_TRANSPORTS, *_ON_PYPY], has_protos=True
    ),
    "warm-up": Section(
        ("stream",), [*_TRANSPORTS[1:], *_ON_PYPY], stretch=4, has_protos=True, max_repetitions=12, warms_up=False
    ),
    "lists": Section(
        [f"{kind}-{size}" for kind in ("targets", "changing", "operations") for size in (100, 1_000)],
        _TRANSPORTS,
        has_protos=True,
    ),
    "entries": Section(("entries-64", "entries-640"), _TRANSPORTS, has_protos=True),
    "followers": Section(
        ("heartbeat",),
        [replace(peer, server=f"{peer.server or peer.client}:MANY") for peer in _TRANSPORTS],
        has_protos=True,
    ),
    "expected": Section(
        ("stream-1kb", "check", "one-check"),
        [*_TRANSPORTS, Peer("`gc.freeze()`, asyncio", "benchmarks.transports.orbit:FROZEN"), *_ON_PYPY],
        stretch=8,  # one pause delays all 64 calls in flight, which must be well under 1 % of a sample
        has_protos=True,
        max_repetitions=7,
    ),
    "pool": Section(
        ("unary",),
        [
            Peer("channel with a timeout", "orbit_pool:NONE"),
            Peer("pool of 1 connection", "orbit_pool:ONE"),
            Peer("pool of 10 connections", "orbit_pool:TEN"),
        ],
    ),
    "typical": Section(
        (*_TYPICAL, "varied-100"),
        [_PB2[0], *_loops("orbit_net", "typical:OURS"), Peer("orbit_net, PyPy", "typical:OURS", pypy=True), *_PB2[1:]],
        has_protos=True,
    ),
    "pure": Section(_TYPICAL[1:], [replace(peer, pure=True) for peer in _PB2], has_protos=True),
    "arrays": Section(("numpy",), [_PB2[0], *_loops("orbit_net", "typical:ARRAYS")], has_protos=True),
    "fan-out": Section(("publish",), _PUBLISHERS, stretch=2, has_protos=True),
    "idle-streams": Section(("idle",), _PUBLISHERS, stretch=8, timed=False, has_protos=True),
    "threads": Section(
        ("rows-100",),
        [
            Peer(label, "threads", f"threads:{name}", free_threaded=True)
            for label, name in (("1 thread", "ONE"), ("2 threads", "TWO"))
        ],
        stretch=2,
        has_protos=True,
    ),
    "large": Section(("import",), [_MESSAGES[0], _MESSAGES[2]], has_protos=True),
    "codec": Section(("wide-encode", "wide-decode", "one-field"), _MESSAGES, stretch=0.4, has_protos=True),
    "raw": Section(
        (*_UNARY, "3mb", "ping-pong", "pipelined"),
        [
            Peer("grpcio", "grpcio_"),
            *_loops("orbit_net", "orbit"),
            Peer("orbit_net, batch_writes", "orbit_batched"),
            *_loops("adapter", "grpcio_", adapter=True),
            Peer("grpclib", "grpclib_"),
            Peer("grpclib after install()", "grpclib_installed"),
            Peer("pygrpc-native", "orbit", "pygrpc", only=_UNARY),
        ],
    ),
    "bulk": Section(_BULK, [Peer("grpcio", "grpcio_"), *_loops("orbit_net", "orbit")]),
    "bulk-tls": Section(_BULK, [Peer("grpcio", "grpcio_tls"), *_loops("orbit_net", "orbit_tls")]),
    "link": Section(
        ("stream-down", "stream-up", "replies", "one-reply", "beside"),
        [
            Peer("grpcio", "link:GRPCIO"),
            Peer("orbit_net", "link:OURS"),
            Peer("adapter", "link:GRPCIO", adapter=True),
            Peer("orbit_net, grpcio's server", "link:OURS", "link:GRPCIO", only=("stream-down", "stream-up")),
            Peer("orbit_net, grpcio's client", "link:GRPCIO", "link:OURS", only=("stream-down", "stream-up")),
            Peer("Raft", "snapshot", argument="19000000", only=("snapshot",)),
        ],
        max_repetitions=3,
    ),
    "overload": Section(
        LOADS,
        [
            *_overloaded("computes"),
            *_overloaded("waits"),
            *(Peer(f"three nodes, {loop}", "overload:CLUSTER", argument=loop) for loop in ("asyncio", "trio")),
        ],
        stretch=32,
        apart=True,
        max_repetitions=1,
        warms_up=False,
    ),
    "isolation": Section(
        ("trial",),
        [peer for name in inputs.ALL for peer in _abused(name)],
        stretch=6,
        apart=True,
        has_protos=True,
        max_repetitions=1,
        warms_up=False,
    ),
    "options": Section(
        ("unary",),
        [
            Peer("none", "orbit", only=("unary", "text")),
            Peer("TLS", "orbit_tls"),
            Peer("gzip", "orbit_gzip", only=("text",)),
            Peer("metrics", "orbit_observed:METRICS"),
            Peer("traces, not sampled", "orbit_observed:NOT_SAMPLED"),
            Peer("traces, sampled", "orbit_observed:SAMPLED"),
        ],
    ),
    "gzip": Section(("text",), [Peer("grpcio", "grpcio_gzip"), *_loops("orbit_net", "orbit_gzip")]),
    "blocking": Section(
        ("one-thread", "threads", "one-thread-3mb"),
        [
            Peer("grpcio", "grpcio_blocking"),
            Peer("orbit_net", "orbit_blocking"),
            Peer("adapter", "grpcio_blocking", adapter=True),
        ],
    ),
    "start": Section(
        ("start",), [Peer(name, f"start:{name.upper()}", "orbit") for name in ("grpcio", "orbit_net", "adapter")]
    ),
    "start-pool": Section(
        ("start",),
        [
            Peer(label, f"start:{name}", "benchmarks.transports.grpcio_server")
            for label, name in (("grpcio", "GRPCIO_HEALTH"), ("orbit_net", "POOL"))
        ],
        has_protos=True,
    ),
    "web-server": Section(
        ("one-string", "string"),
        [
            Peer("connectrpc", "web:CONNECTRPC"),
            *(
                Peer(f"orbit_net, {loop}", "web:CONNECTRPC", "web:OURS", server_loop=loop)
                for loop in ("asyncio", "trio")
            ),
        ],
    ),
    "web-client": Section(
        ("one-string", "string"),
        [
            Peer("connectrpc", "web:CONNECTRPC_BINARY", "web:OURS"),
            *_loops("orbit_net", "web:OURS", server_loop="asyncio"),
        ],
    ),
    "memory": Section(("idle",), _loops("orbit_net", "memory"), stretch=75, timed=False),
    "durable": Section(
        ("bare", "stateless", "durable"),
        [peer for store in _STORES for peer in _loops(store, "durable", argument=store)],
        apart=True,
    ),
    "activation": Section(
        ("one", "many"),
        [peer for kind in ("durable", "stateless") for peer in _loops(kind, "activation", argument=kind)],
        stretch=2,
        apart=True,
    ),
    "raft-messages": Section(
        ("durable", "first", "further"),
        _loops("orbit_net", "raft_messages", argument="3"),
        apart=True,
        timed=False,
        warms_up=False,
    ),
    "raft": Section(
        ("one", "many"),
        [
            Peer("etcd", "clusters.raft.bench", argument="etcd"),
            *(Peer(f"orbit_net, {loop}", "clusters.raft.bench", argument=loop) for loop in ("asyncio", "trio")),
            *(
                Peer(f"through a follower, {loop}", "clusters.raft.bench", argument=f"{loop} forwarded")
                for loop in ("asyncio", "trio")
            ),
        ],
        stretch=3,
    ),
    "raft-restart": Section(
        ("trial",),
        [
            Peer("etcd", "clusters.raft.restart", argument="etcd"),
            *(Peer(f"orbit_net, {loop}", "clusters.raft.restart", argument=loop) for loop in ("asyncio", "trio")),
        ],
        max_repetitions=7,
        warms_up=False,
    ),
    "stores": Section(
        (*store_rows.ROWS, store_rows.IDLE),
        [
            *_loops("orbit_net", "benchmarks.whole.store_orbit:CLUSTER", argument="store_orbit"),
            *(
                Peer(label, "benchmarks.whole.store_pysyncobj:CLUSTER", argument=kind, only=_IN_PROCESS)
                for label, kind in (("PySyncObj", "store_pysyncobj sync"), ("PySyncObj, no sync", "store_pysyncobj"))
            ),
            Peer("etcd", "benchmarks.whole.store_etcd", argument="etcd"),
        ],
        stretch=1.6,
        has_protos=True,
        max_repetitions=5,
    ),
    "group": Section(
        tuple(group_rows.ROWS),
        _loops("orbit_net", "benchmarks.whole.group", argument="group_orbit"),
        stretch=1.6,
        max_repetitions=5,
    ),
    "transactions": Section(
        ("one", "many", "hot"),
        [
            Peer("grpcio", "benchmarks.whole.bank", argument="bank_grpcio"),
            *_loops("orbit_net", "benchmarks.whole.bank", argument="bank_orbit"),
            Peer("own resolver, asyncio", "benchmarks.whole.bank", argument="bank_orbit own"),
        ],
        stretch=1.6,
        has_protos=True,
        max_repetitions=15,
    ),
    "embedded": Section(
        tuple(embedded_rows.ROWS),
        _loops("orbit_net", "benchmarks.whole.embedded", argument="embedded_orbit"),
        stretch=1.6,
        max_repetitions=7,
    ),
    "postgres": Section(
        ("one", "many", "hot"),
        [
            Peer("grpcio", "benchmarks.whole.transfers", argument="transfers_grpcio"),
            *_loops("orbit_net", "benchmarks.whole.transfers", argument="transfers_orbit"),
            Peer("shared log, asyncio", "benchmarks.whole.transfers", argument="transfers_orbit shared"),
            Peer("two replicas, asyncio", "benchmarks.whole.transfers", argument="transfers_orbit replicas"),
        ],
        stretch=2.4,
        has_protos=True,
        max_repetitions=11,
    ),
}
