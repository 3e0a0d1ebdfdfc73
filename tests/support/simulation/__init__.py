"""Deterministic simulation: production code on virtual time, network and disks, in one thread.

The same seed reproduces the same run. :class:`World` is independent of the system under test.
"""

from support.simulation.clock import Clock
from support.simulation.disk import Pace, VirtualDisk
from support.simulation.host import Host
from support.simulation.network import Conditions, Network
from support.simulation.violation import InvariantViolation
from support.simulation.world import World

__all__ = ["Clock", "Conditions", "Host", "InvariantViolation", "Network", "Pace", "VirtualDisk", "World"]
