"""The commands for any gRPC server: ``call``, ``list``, ``describe`` and ``health``."""
