"""The gRPC runtime: HTTP/2, transport, codec, client, server and the standard services.

Each module directly in this package holds one mechanism that both the client and the server need, such as deadlines,
cancellation or the hooks of interceptors.
"""
