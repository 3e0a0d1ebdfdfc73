"""The API of ``grpc.experimental.gevent``."""


def init_gevent() -> None:
    """Do nothing: blocking calls detect gevent's patches by themselves."""
