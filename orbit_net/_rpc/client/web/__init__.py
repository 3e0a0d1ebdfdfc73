"""The client of gRPC-Web and Connect, below the interface of :mod:`orbit_net._rpc.client.stream`.

An adapter from :mod:`.protocols` turns one attempt of a call into an HTTP exchange. A transport (:mod:`.http1`,
:mod:`.http2` or :mod:`.fetch`) carries that exchange. :mod:`.endpoint` chooses the adapter and the transport for a
channel. A native gRPC channel imports none of this.
"""
