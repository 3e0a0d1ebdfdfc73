"""The calling side of actors: handles, proxies, retries, and the clients of ``connect()``."""
