"""The channelz service (gRFC A14).

Channelz serves ``grpc.channelz.v1`` for the objects in its registry, which holds them by weak references. The counters
of a channel count calls, while those of a subchannel count each attempt of a call.

The call counters of channelz include HTTP/1.1 requests, but its list of sockets has only HTTP/2 connections.
"""
