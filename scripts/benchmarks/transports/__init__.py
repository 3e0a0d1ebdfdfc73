"""The four transports of Orbit-RS and the pool, beside a plain program on grpc.aio with the same protos."""
