"""ORCA load reports, by which clients balance calls (gRFC A51)."""

from orbit_net._rpc.services.orca import LoadMetrics, LoadReporting, OrcaService, Rate

__all__ = ["LoadMetrics", "LoadReporting", "OrcaService", "Rate"]
