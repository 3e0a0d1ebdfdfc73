"""What the imported generated code declares about the side effects of a method."""

from __future__ import annotations

import sys
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

_REPEATABLE_SERVICES: Final = frozenset(
    {
        "grpc.health.v1.Health",
        "orbit.shared.HealthService",
        "orbit.transactions.TransactionService",
    }
)
"""Services whose protocols tolerate duplicates. Their protos are those of gRPC and Orbit-RS, and do not say so."""


def is_safe(path: str) -> bool:
    """Return whether a method has no side effects."""
    from orbit_net._rpc.codec.descriptor import NO_SIDE_EFFECTS  # noqa: PLC0415 - slow import

    return _levels(path) == {NO_SIDE_EFFECTS}


def is_repeatable(path: str) -> bool:
    """Return whether a call of a method does no harm if it runs twice."""
    if path[1:].partition("/")[0] in _REPEATABLE_SERVICES:
        return True
    levels = _levels(path)
    return bool(levels) and all(levels)


def _levels(path: str) -> set[int]:
    """Return the ``idempotency_level`` of each declaration of a method. It is 0 where none is given."""
    from orbit_net._rpc.codec.descriptor import FileDescriptor  # noqa: PLC0415 - slow import

    service_name, _, name = path.removeprefix("/").partition("/")
    short_name = service_name.rpartition(".")[2].encode()
    files = [FileDescriptor.parse(data) for data in set(_files(service_name)) if short_name in data]
    return {
        (method.options and method.options.idempotency_level) or 0
        for file in files
        for service in file.service
        for method in service.method
        if method.name == name and f"{file.package}.{service.name}".lstrip(".") == service_name
    }


def _files(service: str) -> Iterator[bytes]:
    """Yield the serialized descriptors that may declare a service: google.protobuf's, and those beside our stubs."""
    if (pools := sys.modules.get("google.protobuf.descriptor_pool")) is not None:
        with suppress(KeyError):
            yield pools.Default().FindFileContainingSymbol(service).serialized_pb
    bases = [sys.modules.get(f"orbit_net._rpc.{part}.stub") for part in ("client", "sync")]
    for module in {stub.__module__ for base in bases if base is not None for stub in base.Stub.__subclasses__()}:
        with suppress(ImportError, AttributeError):  # a hand-written stub
            yield from import_module(f"{module.removesuffix('_sync')}_descriptors").FILES
