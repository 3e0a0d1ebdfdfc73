"""Test utilities for applications: in-memory channels, virtual time and fault injection (docs/grpc/testing.md).

Names are imported lazily, because pytest loads this package's plugin in every run.
"""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports

if TYPE_CHECKING:
    from orbit_net._node.harness import ActorGroup
    from orbit_net._orbit_node.durable.harness import ActorCluster
    from orbit_net.testing.channel import ChannelFor
    from orbit_net.testing.clock import VirtualClock, virtual_time
    from orbit_net.testing.faulty import Break, End, Fault, FaultyStream, Pause
    from orbit_net.testing.memory import MemoryConnector, MemoryNetwork, memory_pair
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit_net._node.harness": ["ActorGroup"],
            "orbit_net._orbit_node.durable.harness": ["ActorCluster"],
            "orbit_net.testing.channel": ["ChannelFor"],
            "orbit_net.testing.clock": ["VirtualClock", "virtual_time"],
            "orbit_net.testing.faulty": ["Break", "End", "Fault", "FaultyStream", "Pause"],
            "orbit_net.testing.memory": ["MemoryConnector", "MemoryNetwork", "memory_pair"],
        },
    )

__all__ = [
    "ActorCluster",
    "ActorGroup",
    "Break",
    "ChannelFor",
    "End",
    "Fault",
    "FaultyStream",
    "MemoryConnector",
    "MemoryNetwork",
    "Pause",
    "VirtualClock",
    "memory_pair",
    "virtual_time",
]
