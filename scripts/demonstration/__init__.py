"""The demo: ``command`` is the entry point, ``scenario`` has the steps, and ``shop`` is the nodes' application."""
