"""Filtering, escaping and rate limiting of log records."""
