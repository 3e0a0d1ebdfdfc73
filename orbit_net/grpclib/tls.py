"""TLS credentials that wrap a user-supplied ``ssl.SSLContext``."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from orbit_net.net import Credentials, TlsConfig

if TYPE_CHECKING:
    import ssl

__all__ = ["GivenContext"]


class GivenContext(Credentials):
    """TLS credentials from a user's :class:`ssl.SSLContext`; ``server_name`` overrides the host name to verify.

    As in grpclib, the context need not offer ALPN. It is never modified, so it can be shared with other code.
    """

    needs_alpn: ClassVar[bool] = False
    _owns_context: ClassVar[bool] = False

    def __init__(self, context: ssl.SSLContext, *, server: bool, server_name: str | None = None) -> None:
        self._given = context
        super().__init__(TlsConfig(server_name=server_name), server=server)

    def _build(self) -> ssl.SSLContext:
        return self._given
