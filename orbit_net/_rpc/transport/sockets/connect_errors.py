"""Connection errors that also record what a plain socket would have raised, which the grpclib adapter raises."""

from __future__ import annotations

from orbit_net.errors import ConnectError


def connect_error_for(text: str, system_error: Exception | None) -> ConnectError:
    """Return a :class:`ConnectError` that stands for ``system_error``, which is not its cause."""
    return ConnectError(text)._instead_of(system_error)  # noqa: SLF001 - not public
