"""TLS without certificate verification, for the ``--insecure`` option."""

import ssl

from orbit_net._rpc.transport.credentials import Credentials


class UncheckedCredentials(Credentials):
    """Accepts any server certificate. Only the command line offers this; the library has no such switch."""

    def _build(self) -> ssl.SSLContext:
        context = super()._build()
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        return context
