"""Connect, gRPC-Web, JSON and REST for a server, over HTTP/2, HTTP/1.1 and ASGI.

A request passes through these stages:

1. A transport (:mod:`.http2`, :mod:`.http1` or :mod:`.asgi`) turns it into an :class:`.exchange.Exchange`.
2. The :mod:`.dispatcher` either answers the exchange itself, or wraps it in an adapter from :mod:`.protocols` or
   :mod:`.plain`. An ordinary server call then runs on that adapter.
3. :mod:`.responses` completes the response, and adds what the handler has set in its :mod:`.http_context`.

The :mod:`.catalog` reads the services' descriptors (:mod:`.schema`). From them it builds the REST routes
(:mod:`.bindings`) and the :mod:`.openapi` document. :mod:`.transcoding` converts the messages of REST calls.
"""
