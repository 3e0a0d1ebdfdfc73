"""Generates the same modules as grpcio-tools from ``.proto`` files: ``_pb2.py``, ``_pb2.pyi`` and ``_pb2_grpc.py``.

``gen --style grpcio`` generates code with the same names, imports and descriptors as grpcio-tools. ``--check`` and
``--prune`` work as they do for native code. The generated code differs from that of grpcio-tools in two ways:

- If the package ``grpc`` is not installed, the code imports the adapter instead.
- If a method's name is a Python keyword, an underscore is appended: ``rpc import`` becomes ``import_``.

The adapter's ``grpc.protos()``, ``grpc.services()`` and ``grpc.protos_and_services()`` use the same compiler as
``gen``.
"""

__all__: list[str] = []
