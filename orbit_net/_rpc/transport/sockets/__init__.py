"""Addresses, name lookup, connecting, listening and proxies: everything below TLS and HTTP/2."""
