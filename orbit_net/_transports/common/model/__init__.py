"""Value types of the cluster (IDs, actor references, leases, messages) and their protobuf converters."""
