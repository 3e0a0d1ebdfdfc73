"""ORCA load reports, by which clients balance calls (gRFC A51)."""

from orbit_net._rpc.services.orca.metrics import LoadMetrics
from orbit_net._rpc.services.orca.rate import Rate
from orbit_net._rpc.services.orca.report import LoadReporting
from orbit_net._rpc.services.orca.service import OrcaService

__all__ = ["LoadMetrics", "LoadReporting", "OrcaService", "Rate"]

__path__: list[str] = []  # so that Python looks for moved submodules
