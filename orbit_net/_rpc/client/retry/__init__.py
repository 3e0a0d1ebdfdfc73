"""Retries and hedging (gRFC A6)."""
