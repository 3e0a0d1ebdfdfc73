"""Connect, gRPC-Web and JSON for a server, over HTTP/2, HTTP/1.1 and ASGI.

Each transport (:mod:`.http2`, :mod:`.http1`, :mod:`.asgi`) turns a request into an :class:`.exchange.Exchange`. The
:mod:`.dispatcher` answers it, or wraps it in an adapter from :mod:`.protocols`, on which an ordinary call runs.
"""
