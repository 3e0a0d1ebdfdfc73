"""The checks by which peers notice that a node has a new or older folder, or other hosts. See ``rules``."""
