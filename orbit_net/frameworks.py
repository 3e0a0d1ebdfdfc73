"""Adapters that open and close channels, servers and nodes with a web application. No framework is imported.

Each function takes :class:`Openable` resources, or factories that create them. A resource can be opened only once, so
pass a factory if the application starts more than once, as it does under a test client.

Resources open in the given order and close in reverse. On a normal shutdown, each server or node is drained before it
is closed. A web server outlives a node that fails, so pass an ``EmbeddedNode`` as ``exit_on_failure(node)``.
"""

from orbit_net._rpc.lifespan import cleanup_ctx, lifespan, with_lifespan

__all__ = ["cleanup_ctx", "lifespan", "with_lifespan"]
