"""gRPC channelz: reports the state of registered channels, servers and connections."""

from orbit_net._rpc.services.channelz.registry import ChannelzRegistry
from orbit_net._rpc.services.channelz.service import Channelz

__all__ = ["Channelz", "ChannelzRegistry"]
