"""The server reflection service."""
