"""``grpc.beta`` is not supported. Importing a name from it raises :class:`ImportError`, which old stubs catch."""

from typing import NoReturn

from orbit_net.grpcio._common import unsupported


def __getattr__(name: str) -> NoReturn:
    if name in ("implementations", "interfaces", "utilities"):
        raise ImportError(str(unsupported("grpc.beta")))
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
