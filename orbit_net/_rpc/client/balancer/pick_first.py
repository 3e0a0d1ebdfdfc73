"""What most channels do, which have one server: apart from the other policies, which few load."""

from __future__ import annotations

from dataclasses import dataclass

from orbit_net._base.public import set_module
from orbit_net._base.validation import Seconds, number, seconds, settle


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class PickFirst:
    """All calls go to one address: the first that answers (gRFC A61, A62).

    ``attempt_delay`` seconds after the beginning of one attempt the next address is tried beside it; the 250 ms are
    those of RFC 8305, and the values from 0.1 to 2 are those that it allows. ``shuffle`` tries the addresses in an
    order of chance, so that many clients of one list do not all take its first one.
    """

    shuffle: bool = False
    attempt_delay: Seconds = seconds(0.25)

    def __post_init__(self) -> None:
        settle(self, "attempt_delay")
        number("PickFirst.attempt_delay", self.attempt_delay, 0.1, 2.0)
