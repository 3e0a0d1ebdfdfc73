"""The demo: ``command`` is the entry point, ``scenario`` has the steps, and ``bank`` is the nodes' application."""
