"""The actor directory, which tracks the cluster's nodes and decides which node hosts each actor."""
