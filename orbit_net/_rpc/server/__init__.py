"""The gRPC server: accepting connections, running handlers, graceful shutdown and worker processes."""
