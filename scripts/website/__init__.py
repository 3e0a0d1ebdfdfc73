"""Sphinx helpers: the API reference, and links that lead out of docs/."""
