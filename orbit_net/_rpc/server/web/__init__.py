"""Connect, gRPC-Web, JSON and REST for a server, over HTTP/2, HTTP/1.1 and ASGI.

Each transport (:mod:`.http2`, :mod:`.http1`, :mod:`.asgi`) turns a request into an :class:`.exchange.Exchange`. The
:mod:`.dispatcher` answers it, or wraps it in an adapter from :mod:`.protocols` or :mod:`.plain`, on which an ordinary
call runs. Every response passes through :mod:`.responses`, with what the handler has set in its :mod:`.http_context`.

The :mod:`.catalog` reads the services' descriptors (:mod:`.schema`) for REST routes (:mod:`.bindings`, whose messages
:mod:`.transcoding` converts) and for the :mod:`.openapi` document.
"""
