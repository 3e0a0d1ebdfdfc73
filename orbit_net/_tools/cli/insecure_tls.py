"""TLS with whoever answers."""

import ssl

from orbit_net._rpc.transport.credentials import Credentials


class UncheckedCredentials(Credentials):
    """Trusts every server. Only a person at a terminal can ask for it: the library itself has no such switch."""

    def _build(self) -> ssl.SSLContext:
        context = super()._build()
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        return context
