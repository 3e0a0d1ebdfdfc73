"""The commands that run a node or check its configuration: ``serve`` and ``config``."""
