"""Interceptors: functions around calls, of one shape on both sides and for all four kinds of call.

    async def interceptor(call, next):
        ...                 # look at the call, change it, or refuse it by raising
        await next(call)    # exactly once; what the rest of the chain raises comes out here
        ...

They are given to :class:`~orbit_net.client.Channel` and :class:`~orbit_net.server.Server` in a list, the first one
outermost, and are put together once, by :func:`compose`.

On a server, ``next`` runs the handler: it returns when the handler has returned, and raises what the handler raised;
``call`` is the :class:`~orbit_net.server.ServerStream`. A :class:`grpclib.GRPCError` that leaves the chain becomes the
status of the call.

On a client, ``next`` *opens* the call: it returns when the request headers are queued, and raises when there is no
connection; ``call`` is an :class:`~orbit_net.client.OutgoingCall`. The chain runs inside the one operation of the user
that opens the call, and is over before that returns. It does not surround the rest of the call, because the rest
happens in further operations of the user, between which no cancel scope may be held (PEP 789).

What happens inside ``next``, or after it, is seen by hooks of the call, which cost nothing where there are none:
``on_send`` and ``on_receive`` see each message and may replace it, ``on_end`` is told the status, once. Messages that
are sent pass the hooks in the order of registration, received ones and the end in reverse: the first is outermost.
"""

from orbit_net._rpc.interceptor import Call, Hooked, Hooks, Interceptor, compose

__all__ = ["Call", "Hooked", "Hooks", "Interceptor", "compose"]
