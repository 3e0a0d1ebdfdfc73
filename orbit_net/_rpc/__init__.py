"""The gRPC runtime: HTTP/2, transport, codec, client, server and the standard services."""
