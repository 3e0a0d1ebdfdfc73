"""The actor directory in etcd, accessed through this library's gRPC client."""
