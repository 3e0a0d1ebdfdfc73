"""A server's budget of memory for requests. :mod:`.budget` has the design."""
