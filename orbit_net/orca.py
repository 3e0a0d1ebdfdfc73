"""ORCA load reports, by which clients balance calls (gRFC A51). The same names as :mod:`orbit_net.load`."""

from orbit_net.load import LoadMetrics, LoadReporting, OrcaService, Rate

__all__ = ["LoadMetrics", "LoadReporting", "OrcaService", "Rate"]
