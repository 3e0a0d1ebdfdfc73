"""The API of ``grpc.experimental.session_cache``. Channels accept the cache, but do not resume TLS sessions."""


class SSLSessionCache:
    """A value for the channel option ``grpc.ssl_session_cache``."""

    def __int__(self) -> int:
        return id(self)


def ssl_session_cache_lru(capacity: int) -> SSLSessionCache:
    """Return a value for the channel option ``grpc.ssl_session_cache``."""
    return SSLSessionCache()
