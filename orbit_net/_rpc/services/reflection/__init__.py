"""The server reflection service.

Reflection serves v1 and v1alpha. For code from ``orbit-net gen`` or grpclib's plugin, it describes the protos and their
imports. For betterproto services, it lists only the names.
"""
