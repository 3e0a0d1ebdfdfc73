"""Channels, servers and nodes that open and close with a web application. No framework is imported for it.

Each function takes what :class:`Openable` describes, a channel say, or a function that makes one: an
application that starts more than once, as it does under a test client, needs a new one each time. They are opened in
the order given, and closed in the reverse one. When the application shuts down normally, servers and nodes are drained
before they are closed.
"""

from orbit_net._rpc.lifespan import cleanup_ctx, lifespan, with_lifespan

__all__ = ["cleanup_ctx", "lifespan", "with_lifespan"]
