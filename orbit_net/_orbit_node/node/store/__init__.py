"""Opens a node's state store, and makes sure that it is the store which the rest of the cluster uses."""
