"""The command line and the load generator."""
