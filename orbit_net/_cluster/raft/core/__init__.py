"""The core of Raft: a pure state machine. Messages and the time go in, a :class:`Ready` comes out."""

from orbit_net._cluster.raft.core.config import CoreConfig
from orbit_net._cluster.raft.core.membership import Membership
from orbit_net._cluster.raft.core.messages import CoreStatus, Ready, Role
from orbit_net._cluster.raft.core.raft import RaftCore

__all__ = ["CoreConfig", "CoreStatus", "Membership", "RaftCore", "Ready", "Role"]
