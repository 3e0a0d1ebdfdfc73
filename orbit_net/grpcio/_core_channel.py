"""The members of grpcio's C-level channel that programs use, because its public API has no equivalent."""

from __future__ import annotations

from typing import Self

from orbit_net import sync
from orbit_net.client import Connectivity
from orbit_net.grpcio._types import ChannelConnectivity

_SCHEMES = ("dns:", "ipv4:", "ipv6:", "unix:", "unix-abstract:")


class Target(str):
    """A channel's target. Calling it returns the target's URI as bytes, like grpcio's ``target()``."""

    __slots__ = ()

    def __call__(self) -> bytes:
        return (self if self.startswith(_SCHEMES) or "://" in self else f"dns:///{self}").encode()


class CoreChannel(sync.Channel):
    """A blocking channel that is also grpcio's ``channel._channel`` and ``multicallable._channel``."""

    @property
    def _channel(self) -> Self:
        return self

    @property
    def target(self) -> Target:
        return Target(super().target)

    def check_connectivity_state(self, try_to_connect: bool) -> int:
        """Return the number of the connectivity state. Raises :class:`ValueError` if the channel is closed."""
        state = self.at_home()[1].state
        if try_to_connect and state is Connectivity.IDLE:
            self.connect()
        number: int = ChannelConnectivity[state.name].value[0]
        return number
