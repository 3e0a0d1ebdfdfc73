"""Channelz: what the channels, servers and connections of a process are doing, if they were put into a registry."""

from orbit_net._rpc.services.channelz.registry import ChannelzRegistry
from orbit_net._rpc.services.channelz.service import Channelz

__all__ = ["Channelz", "ChannelzRegistry"]

__path__: list[str] = []  # so that Python looks for moved submodules
