"""The interceptor interface, which is the same for clients, servers and all four call types.

    async def interceptor(call, next):
        ...                 # inspect or modify the call, or raise to reject it
        await next(call)    # normally once; raises what the rest of the chain raises
        ...

:class:`~orbit_net.client.Channel` and :class:`~orbit_net.server.Server` take a list of them, the first one outermost.

On a server, ``call`` is the :class:`~orbit_net.server.ServerStream` and ``next`` runs the whole handler. A
:class:`grpclib.GRPCError` that escapes the chain becomes the call's status.

On a client, ``call`` is an :class:`~orbit_net.client.OutgoingCall` and ``next`` only *opens* it: ``next`` returns when
the request headers are queued, and raises if there is no connection.

A client interceptor cannot wrap the rest of the call, because the application's own code runs between the call's sends
and receives. If an interceptor did wrap the call, any cancel scope that it opened would stay open around that code,
which is unsafe (PEP 789).

An interceptor that does not reject a call awaits ``next`` exactly once. There is one exception: a client interceptor
may await ``next`` again to repeat a unary call that has failed. See
:meth:`~orbit_net.client.OutgoingCall.wait_for_status`.

To observe a call after it has opened, an interceptor registers hooks: ``on_send`` and ``on_receive`` see each message
and may replace it, and ``on_end`` gets the status, once. Sent messages pass the hooks in registration order; received
messages and the status pass them in reverse order.
"""

from orbit_net._rpc.interceptor import Call, Hooked, Hooks, Interceptor

__all__ = ["Call", "Hooked", "Hooks", "Interceptor"]
