"""The cluster and fault parameters of the actor simulation, derived from a seed."""

from __future__ import annotations

from dataclasses import dataclass, replace

from orbit_net.actors import ActorSettings, LinkSettings
from orbit_net.client import BackoffPolicy
from orbit_net.directory import EtcdSettings
from support.simulation.network import Conditions

__all__ = ["DRIFT", "Variant"]

DRIFT = 0.045
"""By how much the rate of a clock may differ from that of the world: two clocks differ by less than a tenth then."""


_NETWORK = Conditions(spread=0.01)
_ETCD = EtcdSettings(lease=5, timeout=5.0, try_timeout=2.0)
_ACTORS = ActorSettings(idle=4.0, max_mailbox=8, deactivation=1.0)
_LINKS = LinkSettings(timeout=10.0, backoff=BackoffPolicy(initial=0.05, maximum=1.0))


@dataclass(frozen=True)
class Variant:
    """Parameters of a run. ``trouble`` is the mean time between faults, in lease TTLs.

    etcd's clock runs fast by ``drift`` and the nodes' clocks run slow, so leases expire early. With ``static`` the
    nodes use a static directory, and the TTL is only the time unit for faults. With ``uses_gateways`` the
    client-only node sends its calls to any node.
    """

    nodes: int = 3
    static: bool = False
    uses_gateways: bool = False
    network: Conditions = _NETWORK
    trouble: float = 0.5
    drift: float = DRIFT
    etcd: EtcdSettings = _ETCD
    actors: ActorSettings = _ACTORS
    links: LinkSettings = _LINKS

    @classmethod
    def of(cls, random, *, static=False, gateways=True):
        """Generate a random variant."""
        idle = random.choice([0.5, 4.0, 300.0])
        return cls(
            static=static,
            uses_gateways=gateways and not static and random.random() < 0.5,
            nodes=random.choice([2, 3, 4]),
            network=Conditions(loss=random.choice([0.0, 0.0, 0.05]), spread=random.choice([0.001, 0.001, 0.05])),
            trouble=random.choice([0.5, 1.0, 1.5]),
            etcd=replace(_ETCD, lease=random.choice([2, 3, 4])),
            actors=replace(
                _ACTORS,
                idle=idle,
                max_mailbox=random.choice([4, 64]),
                max_actors=100 if idle > 4 else random.choice([8, 100]),
                cancel_lost=random.random() < 0.7,
            ),
        )
