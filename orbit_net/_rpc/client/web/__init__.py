"""The client of gRPC-Web and Connect, below the interface of :mod:`orbit_net._rpc.client.stream`.

An adapter of :mod:`.protocols` turns one attempt into an HTTP exchange, which :mod:`.http1`, :mod:`.http2` or
:mod:`.fetch` carries. :mod:`.endpoint` chooses them for a channel. A native gRPC channel imports none of this.
"""
