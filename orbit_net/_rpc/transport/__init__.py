"""Sockets, TLS, proxies and the tasks that drive an HTTP/2 connection.

All network I/O goes through this package, unless the environment does it, such as an ASGI server or a browser's
``fetch``.
"""
