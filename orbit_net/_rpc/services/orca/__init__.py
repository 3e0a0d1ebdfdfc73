"""Backend load reports (ORCA, gRFC A51)."""
