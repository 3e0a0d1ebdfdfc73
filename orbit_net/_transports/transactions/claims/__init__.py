"""The checks by which a node's peers notice that it has lost its folder, or has other ``hosts``. See ``rules``."""
