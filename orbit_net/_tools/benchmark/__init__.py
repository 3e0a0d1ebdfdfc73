"""The load generator behind ``orbit-net bench``."""
