"""The modules that grpcio-tools generates, from our compiler: ``_pb2.py``, ``_pb2.pyi`` and ``_pb2_grpc.py``."""
