"""Settings of pick first, the default load balancing policy.

They are kept apart from the settings in :mod:`.config`, so that most channels need not import any other policy.
"""

from __future__ import annotations

from dataclasses import dataclass

from orbit_net._base.public import set_module
from orbit_net._base.validation import Seconds, number, seconds, settle


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class PickFirst:
    """The pick first policy (gRFC A61, A62): all calls use the first address that connects.

    Args:
        shuffle: Try the addresses in random order, to spread clients that share one list.
        attempt_delay: Seconds before the next address is tried in parallel (Happy Eyeballs, RFC 8305); 0.1 to 2.
    """

    shuffle: bool = False
    attempt_delay: Seconds = seconds(0.25)

    def __post_init__(self) -> None:
        settle(self, "attempt_delay")
        number("PickFirst.attempt_delay", self.attempt_delay, 0.1, 2.0)
