"""The tables that are measured, as data: a new row or a new comparison is a new entry here."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from . import web
from .peers import (
    ACTOR_ASYNCIO,
    ACTOR_GRPCLIB,
    ACTOR_TRIO,
    ADAPTER_ASYNCIO,
    ADAPTER_BLOCKING,
    ADAPTER_TRIO,
    BLOCKING,
    BLOCKING_PYPY,
    BROADCASTERS,
    GRPCIO,
    GRPCIO_BLOCKING,
    GRPCLIB,
    GZIP_ASYNCIO,
    GZIP_GRPCIO,
    GZIP_TRIO,
    LINK_ASYNCIO,
    LINK_GRPCLIB,
    LINK_PYPY,
    LINK_TRIO,
    LOADED,
    LOADED_NATIVE,
    MESSAGES,
    MESSAGES_GRPCIO,
    OBSERVED,
    ORBIT_ASYNCIO,
    ORBIT_TRIO,
    POOL_OF_ONE,
    POOL_OF_TEN,
    PYPY_ASYNCIO,
    PYPY_TRIO,
    SENDERS,
    TLS_ASYNCIO,
    TLS_GRPCIO,
    TLS_GRPCLIB,
    TLS_TRIO,
    Peer,
)
from .workloads import (
    ACTOR_PING_PONG,
    ACTOR_PIPELINED,
    EIGHT_THREADS,
    H2LOAD,
    H2LOAD_ONE,
    H2LOAD_SPREAD,
    HUGE_PIPELINED,
    HUGE_UNARY,
    INVOCATION,
    KILOBYTE,
    LARGE_PIPELINED,
    MESSAGE_ONE_BY_ONE,
    MESSAGE_UNARY,
    ONE_BY_ONE,
    ONE_THREAD,
    PING_PONG,
    PIPELINED,
    POOLED,
    TEXT_UNARY,
    THREADS,
    UNARY,
    Workload,
)


@dataclass(frozen=True, slots=True)
class Table:
    """Workloads × peers on named `sides`, and which peers (`subjects`) are compared with which (`references`)."""

    name: str
    title: str
    sides: Sequence[str]
    workloads: Sequence[Workload]
    peers: Sequence[Peer]
    subjects: Sequence[str]
    references: Sequence[str]
    goals: Sequence[int] = ()
    """Rates beyond this machine, for which the report computes the cores that they would take."""


CALLS = Table(
    name="calls",
    title="CPU time per call, 100-byte payload, raw bytes",
    sides=("client", "server"),
    workloads=(UNARY, ONE_BY_ONE, PING_PONG, PIPELINED),
    peers=(ORBIT_ASYNCIO, ORBIT_TRIO, PYPY_ASYNCIO, PYPY_TRIO, GRPCLIB, GRPCIO),
    subjects=(ORBIT_ASYNCIO.name, ORBIT_TRIO.name, PYPY_ASYNCIO.name, PYPY_TRIO.name),
    references=(GRPCLIB.name, GRPCIO.name),
)

LARGE = Table(
    name="large",
    title="CPU time per large message, raw bytes",
    sides=("client", "server"),
    workloads=(LARGE_PIPELINED, HUGE_PIPELINED, HUGE_UNARY),
    peers=(ORBIT_ASYNCIO, ORBIT_TRIO, GRPCLIB, GRPCIO),
    subjects=(ORBIT_ASYNCIO.name, ORBIT_TRIO.name),
    references=(GRPCLIB.name, GRPCIO.name),
)

ACTORS = Table(
    name="actors",
    title="CPU time per actor message on one OpenStream call, codec included",
    sides=("client", "server"),
    workloads=(ACTOR_PING_PONG, ACTOR_PIPELINED),
    peers=(ACTOR_ASYNCIO, ACTOR_TRIO, ACTOR_GRPCLIB),
    subjects=(ACTOR_ASYNCIO.name, ACTOR_TRIO.name),
    references=(ACTOR_GRPCLIB.name,),
)

TLS = Table(
    name="tls",
    title="CPU time per call over TLS, 100-byte payload, raw bytes",
    sides=("client", "server"),
    workloads=(UNARY, PIPELINED),
    peers=(TLS_ASYNCIO, TLS_TRIO, TLS_GRPCLIB, TLS_GRPCIO),
    subjects=(TLS_ASYNCIO.name, TLS_TRIO.name),
    references=(TLS_GRPCLIB.name, TLS_GRPCIO.name),
)

COMPRESSION = Table(
    name="compression",
    title="CPU time per call with gzip both ways, 10 kB of JSON",
    sides=("client", "server"),
    workloads=(TEXT_UNARY,),
    peers=(GZIP_ASYNCIO, GZIP_TRIO, GZIP_GRPCIO),
    subjects=(GZIP_ASYNCIO.name, GZIP_TRIO.name),
    references=(GZIP_GRPCIO.name,),
)

INVOCATIONS = Table(
    name="invocations",
    title="CPU time per actor invocation over one link, codec and JSON included",
    sides=("client", "server"),
    workloads=(INVOCATION,),
    peers=(LINK_ASYNCIO, LINK_TRIO, LINK_PYPY, LINK_GRPCLIB),
    subjects=(LINK_ASYNCIO.name, LINK_TRIO.name, LINK_PYPY.name),
    references=(LINK_GRPCLIB.name,),
)

OBSERVERS = Table(
    name="observers",
    title="CPU time per call while it is observed, 100-byte payload, raw bytes",
    sides=("client", "server"),
    workloads=(ONE_BY_ONE, UNARY),
    peers=OBSERVED,
    subjects=tuple(peer.name for peer in OBSERVED[1:]),
    references=(OBSERVED[0].name,),
)

GRPCIO_AIO = Table(
    name="grpcio-aio",
    title="CPU time per call of one program for grpc.aio, on the adapter and on grpcio",
    sides=("client", "server"),
    workloads=(UNARY, ONE_BY_ONE),
    peers=(ADAPTER_ASYNCIO, ADAPTER_TRIO, GRPCIO),
    subjects=(ADAPTER_ASYNCIO.name, ADAPTER_TRIO.name),
    references=(GRPCIO.name,),
)

GRPCIO_THREADS = Table(
    name="grpcio-blocking",
    title="CPU time per call of a blocking client and a server with blocking handlers",
    sides=("client", "server"),
    workloads=(THREADS, EIGHT_THREADS, ONE_THREAD),
    peers=(BLOCKING, BLOCKING_PYPY, ADAPTER_BLOCKING, GRPCIO_BLOCKING),
    subjects=(BLOCKING.name, BLOCKING_PYPY.name, ADAPTER_BLOCKING.name),
    references=(GRPCIO_BLOCKING.name,),
)

KILOBYTES = Table(
    name="kilobyte",
    title="CPU time per call, 1 kB payload, raw bytes",
    sides=("client", "server"),
    workloads=(KILOBYTE,),
    goals=(80_000,),
    peers=(ORBIT_ASYNCIO, ORBIT_TRIO, PYPY_ASYNCIO, GRPCIO),
    subjects=(ORBIT_ASYNCIO.name, ORBIT_TRIO.name, PYPY_ASYNCIO.name),
    references=(GRPCIO.name,),
)

GENERATED = Table(
    name="messages",
    title="CPU time per call with a generated message of 106 bytes, codec included",
    sides=("client", "server"),
    workloads=(MESSAGE_UNARY, MESSAGE_ONE_BY_ONE),
    peers=(*MESSAGES, MESSAGES_GRPCIO),
    subjects=tuple(peer.name for peer in MESSAGES),
    references=(MESSAGES_GRPCIO.name,),
)

POOL = Table(
    name="pool",
    title="CPU time per call through a connection pool, 100-byte payload, raw bytes",
    sides=("client", "server"),
    workloads=(POOLED,),
    peers=(ORBIT_ASYNCIO, *POOL_OF_ONE, *POOL_OF_TEN),
    subjects=tuple(peer.name for peer in POOL_OF_ONE + POOL_OF_TEN),
    goals=(100_000, 500_000),
    references=(ORBIT_ASYNCIO.name,),
)

SENDER = Table(
    name="sender",
    title="CPU time per transaction message, and per target of a broadcast to 30 actors, codec included",
    sides=("client", "server"),
    workloads=(POOLED,),
    peers=(ORBIT_ASYNCIO, *SENDERS, *BROADCASTERS),
    subjects=tuple(peer.name for peer in SENDERS + BROADCASTERS),
    references=(ORBIT_ASYNCIO.name,),
)

SERVERS = Table(
    name="h2load",
    title="Server CPU time per call under h2load, 100-byte payload, raw bytes",
    sides=("server",),
    workloads=(H2LOAD, H2LOAD_SPREAD, H2LOAD_ONE),
    peers=(*LOADED, LOADED_NATIVE),
    subjects=tuple(peer.name for peer in LOADED),
    references=(LOADED_NATIVE.name,),
)

WEB = Table(
    name="web",
    title="Server CPU time per Connect call under h2load, 100 bytes of JSON, codec included",
    sides=("server",),
    workloads=web.WORKLOADS,
    peers=(*web.OURS, *web.THEIRS),
    subjects=tuple(peer.name for peer in web.OURS),
    references=tuple(peer.name for peer in web.THEIRS),
)

_CORE = (CALLS, KILOBYTES, GENERATED, POOL, SENDER, SERVERS, WEB, LARGE, TLS, COMPRESSION)
TABLES = {table.name: table for table in (*_CORE, ACTORS, INVOCATIONS, OBSERVERS, GRPCIO_AIO, GRPCIO_THREADS)}
