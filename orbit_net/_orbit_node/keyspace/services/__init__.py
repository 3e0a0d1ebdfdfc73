"""The five ``etcdserverpb`` services of a node, and their authorization."""
