"""Value types of the cluster (IDs, references, leases, messages) and their protobuf converters."""
