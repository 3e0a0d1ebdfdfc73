"""Decompresses and decodes large received messages without holding the event loop. :mod:`.reading` has the design."""
