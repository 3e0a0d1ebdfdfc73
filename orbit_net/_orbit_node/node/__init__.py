"""The cluster node, which assembles all parts of the cluster layer from one configuration."""
