"""Adapters that open and close channels, servers and nodes with a web application. No framework is imported.

Each function takes :class:`Openable` resources, or factories for them. Use a factory if the application starts more
than once, as under a test client. Resources open in the given order and close in reverse. On a normal shutdown, servers
and nodes are drained first.
"""

from orbit_net._rpc.lifespan import cleanup_ctx, lifespan, with_lifespan

__all__ = ["cleanup_ctx", "lifespan", "with_lifespan"]
