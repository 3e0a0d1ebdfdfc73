"""The registry of compared runtimes. Each submodule implements the echo service for one of them.

A runtime is imported only in the worker process that runs it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from importlib import import_module, metadata
from importlib.util import find_spec
from shutil import which
from typing import Any, Literal, cast

from ..echo import Runtime


@dataclass(frozen=True, slots=True)
class Peer:
    """A runtime on an event loop; `packages` are the import names without which it is left out.

    `module` is one beside this, or "module:NAME" where that has several runtimes.

    One that is `on_pypy` has all of them there, as `make python-pypy` installs them.
    """

    name: str
    module: str
    backend: Literal["asyncio", "trio"]
    packages: Sequence[str]
    distribution: str
    on_pypy: bool = False
    programs: Sequence[str] = ()
    units: int = 1
    """Units of work in one call, such as the targets of a broadcast. CPU time and rate are per unit."""

    def load(self) -> Runtime:
        name, _, part = self.module.partition(":")
        module = import_module(f"{__name__}.{name}")
        return cast(Runtime, getattr(module, part) if part else module)

    def missing(self) -> list[str]:
        """Name the packages and programs that are not installed here; imports nothing."""
        packages = [] if self.on_pypy else [package for package in self.packages if find_spec(package) is None]
        return packages + [program for program in self.programs if which(program) is None]

    def version(self) -> str:
        """Return the installed version, or a label for the source tree."""
        try:
            return metadata.version(self.distribution)
        except metadata.PackageNotFoundError:
            return "source tree"


ORBIT_ASYNCIO = Peer("orbit_net/asyncio", "orbit", "asyncio", ("orbit_net",), "orbit_net")
ORBIT_TRIO = Peer("orbit_net/trio", "orbit", "trio", ("orbit_net", "trio"), "orbit_net")
PYPY_ASYNCIO = replace(ORBIT_ASYNCIO, name="orbit_net/asyncio (PyPy)", on_pypy=True)
PYPY_TRIO = replace(ORBIT_TRIO, name="orbit_net/trio (PyPy)", on_pypy=True)
GRPCLIB = Peer("grpclib", "grpclib_", "asyncio", ("grpclib",), "grpclib")
GRPCIO = Peer("grpcio aio", "grpcio_", "asyncio", ("grpc",), "grpcio")

ADAPTER_ASYNCIO = replace(ORBIT_ASYNCIO, name="orbit_net/grpc.aio on asyncio", module="adapter:AIO")
ADAPTER_TRIO = replace(ORBIT_TRIO, name="orbit_net/grpc.aio on trio", module="adapter:AIO")
ADAPTER_BLOCKING = replace(ORBIT_ASYNCIO, name="orbit_net/grpc, blocking", module="adapter:BLOCKING")
GRPCIO_BLOCKING = replace(GRPCIO, name="grpcio blocking", module="grpcio_blocking")


def ours(module: str, suffix: str = "", **fields: Any) -> tuple[Peer, ...]:
    """Return the runtime ``module`` on asyncio, on trio and on PyPy."""
    peers = (ORBIT_ASYNCIO, ORBIT_TRIO, PYPY_ASYNCIO)
    return tuple(replace(peer, name=peer.name + suffix, module=module, **fields) for peer in peers)


BLOCKING = replace(ORBIT_ASYNCIO, name="orbit_net/sync", module="orbit_blocking")
BLOCKING_PYPY = replace(BLOCKING, name="orbit_net/sync (PyPy)", on_pypy=True)
POOL_OF_ONE = ours("orbit_pool:ONE", ", pool of 1")
POOL_OF_TEN = ours("orbit_pool:TEN", ", pool of 10")
SENDERS = ours("orbit_transactions:SEND", ", send_message")
BROADCASTERS = ours("orbit_transactions:BROADCAST", ", broadcast_message", units=30)
MESSAGES = ours("messages:ORBIT", ", betterproto2")
MESSAGES_GRPCIO = replace(GRPCIO, name="grpcio aio, protobuf in C", module="messages:GRPCIO")
LOADED = ours("h2load:ORBIT", ", h2load", programs=("h2load",))
LOADED_NATIVE = Peer(
    "pygrpc-native", "h2load:NATIVE", "asyncio", ("grpc", "pygrpc_native"), "pygrpc-native", programs=("h2load",)
)

ACTOR_ASYNCIO = Peer("orbit_net/asyncio, actors", "orbit_actors", "asyncio", ("orbit_net",), "orbit_net")
ACTOR_TRIO = Peer("orbit_net/trio, actors", "orbit_actors", "trio", ("orbit_net", "trio"), "orbit_net")
ACTOR_GRPCLIB = Peer("grpclib + betterproto2", "grpclib_actors", "asyncio", ("grpclib", "betterproto2"), "grpclib")
LINK_ASYNCIO = Peer("orbit_net/asyncio, link", "orbit_links", "asyncio", ("orbit_net",), "orbit_net")
LINK_TRIO = Peer("orbit_net/trio, link", "orbit_links", "trio", ("orbit_net", "trio"), "orbit_net")
LINK_PYPY = replace(LINK_ASYNCIO, name="orbit_net/asyncio, link (PyPy)", on_pypy=True)
LINK_GRPCLIB = Peer("grpclib + betterproto2, by number", "grpclib_links", "asyncio", ("grpclib",), "grpclib")

TLS_ASYNCIO = Peer("orbit_net/asyncio, TLS", "orbit_tls", "asyncio", ("orbit_net", "cryptography"), "orbit_net")
TLS_TRIO = Peer("orbit_net/trio, TLS", "orbit_tls", "trio", ("orbit_net", "trio", "cryptography"), "orbit_net")
TLS_GRPCLIB = Peer("grpclib, TLS", "grpclib_tls", "asyncio", ("grpclib", "cryptography"), "grpclib")
TLS_GRPCIO = Peer("grpcio aio, TLS", "grpcio_tls", "asyncio", ("grpc", "cryptography"), "grpcio")

GZIP_ASYNCIO = Peer("orbit_net/asyncio, gzip", "orbit_gzip", "asyncio", ("orbit_net",), "orbit_net")
GZIP_TRIO = Peer("orbit_net/trio, gzip", "orbit_gzip", "trio", ("orbit_net", "trio"), "orbit_net")
GZIP_GRPCIO = Peer("grpcio aio, gzip", "grpcio_gzip", "asyncio", ("grpc",), "grpcio")

_OBSERVED = Peer(
    "orbit_net, nobody observes", "orbit_observed:NOTHING", "asyncio", ("orbit_net", "opentelemetry"), "orbit_net"
)
OBSERVED = (
    _OBSERVED,
    replace(_OBSERVED, name="with metrics", module="orbit_observed:METRICS"),
    replace(_OBSERVED, name="with traces, not sampled", module="orbit_observed:NOT_SAMPLED"),
    replace(_OBSERVED, name="with traces, sampled", module="orbit_observed:SAMPLED"),
)
