"""The TLS context and the failing servers that the programs share."""

import ssl

from support.failing_peer import FailingPeer

EVENTS = ["refused", "lost", "reset:2", "reset:8", "status:5", "status:14", "http:503"]


def server_context(protocol="h2"):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("server.crt", "server.key")
    context.set_alpn_protocols([protocol])
    return context


async def failures_of(call, *, secure=False):
    """For each event, return the class of the error of ``call(port)``, and how many requests the server received."""
    seen = {}
    for event in EVENTS:
        with FailingPeer(event, tls=server_context(), secure=secure) as peer:
            try:
                await call(peer.port)
            except Exception as error:  # noqa: BLE001 - it is the result
                seen[event] = [type(error).__name__, peer.calls]
    return seen
