"""The request headers and the adapter of each method of a web channel."""

from __future__ import annotations

import sys
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any

from grpclib.const import Cardinality

from orbit_net._rpc.client.config.method_table import MethodTable
from orbit_net._rpc.client.web.protocols import ConnectGetClient, ConnectStreamClient, ConnectUnaryClient, GrpcWebClient
from orbit_net._rpc.client.web.stream import WebTemplate

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterator

    from orbit_net._rpc.client.web.protocols import Adapter
    from orbit_net._rpc.client.web.settings import WebProtocol
    from orbit_net._rpc.transport.proxy import Proxy


class WebMethodTable(MethodTable):
    """A method table whose paths start with ``prefix``. Requests to a forwarding ``proxy`` name the whole URL."""

    __slots__ = ("_prefix", "_protocol", "_proxy")

    def __init__(self, protocol: WebProtocol, prefix: str, proxy: Proxy | None, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._protocol = protocol
        self._prefix = prefix
        self._proxy = proxy

    def _key(self, path: str, compression: str | None, cardinality: Cardinality) -> Hashable:
        return path, compression, cardinality._value_

    def _template(self, path: str, compression: str | None, cardinality: Cardinality) -> WebTemplate:
        adapter, proxy = self._adapter(path, cardinality), self._proxy
        # Virtual hosts and signatures expect no default port.
        host = self.authority.removesuffix(b":443" if self._scheme == b"https" else b":80")
        origin = b"" if proxy is None else b"http://" + host
        codec = self._content_type.partition(b"+")[2] or b"proto"
        fields = [
            (b":method", b"POST"),
            (b":scheme", self._scheme),
            (b":path", origin + f"{self._prefix}/{path.removeprefix('/')}".encode()),
            (b":authority", host),
            *adapter.request_fields(codec, compression, self._settings.accept_compression),
            (b"user-agent", self._user_agent),
        ]
        if proxy is not None and proxy.authorization is not None:
            fields.append((b"proxy-authorization", proxy.authorization.encode()))
        return WebTemplate(fields, adapter, cardinality, self._settings, compression)

    def _adapter(self, path: str, cardinality: Cardinality) -> type[Adapter]:
        if self._protocol.name == "grpc-web":
            return GrpcWebClient
        if cardinality is not Cardinality.UNARY_UNARY:
            return ConnectStreamClient
        return ConnectGetClient if self._protocol.use_get and _is_safe(path) else ConnectUnaryClient


def _is_safe(path: str) -> bool:
    """Return whether the imported generated code declares that a method has no side effects."""
    from orbit_net._rpc.codec.descriptor import NO_SIDE_EFFECTS, FileDescriptor  # noqa: PLC0415 - slow import

    service_name, _, name = path.removeprefix("/").partition("/")
    short_name = service_name.rpartition(".")[2].encode()
    files = [FileDescriptor.parse(data) for data in set(_files(service_name)) if short_name in data]
    levels = {
        method.options and method.options.idempotency_level
        for file in files
        for service in file.service
        for method in service.method
        if method.name == name and f"{file.package}.{service.name}".lstrip(".") == service_name
    }
    return levels == {NO_SIDE_EFFECTS}


def _files(service: str) -> Iterator[bytes]:
    """Yield the serialized descriptors that may declare a service: google.protobuf's, and those beside our stubs."""
    if (pools := sys.modules.get("google.protobuf.descriptor_pool")) is not None:
        with suppress(KeyError):
            yield pools.Default().FindFileContainingSymbol(service).serialized_pb
    bases = [sys.modules.get(f"orbit_net._rpc.{part}.stub") for part in ("client", "sync")]
    for module in {stub.__module__ for base in bases if base is not None for stub in base.Stub.__subclasses__()}:
        with suppress(ImportError, AttributeError):  # a hand-written stub
            yield from import_module(f"{module.removesuffix('_sync')}_descriptors").FILES
