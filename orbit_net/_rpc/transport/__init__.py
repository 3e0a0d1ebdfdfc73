"""Sockets, TLS, proxies and the task that drives an HTTP/2 connection. All network I/O is here."""
