"""Generates the same modules as grpcio-tools from ``.proto`` files: ``_pb2.py``, ``_pb2.pyi`` and ``_pb2_grpc.py``."""

__all__: list[str] = []
