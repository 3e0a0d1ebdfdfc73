"""What a server offers to strangers without having been told who they are."""

from __future__ import annotations

import logging
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, Final

from orbit_net._rpc.transport.address import TcpAddress, parse_address

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence


_log: Final = logging.getLogger("orbit_net.server")


def exposures(services: Iterable[Any]) -> tuple[str, ...]:
    """Return what the services say that they let everybody do: the texts of their ``exposed``, where they have one."""
    return tuple(text for service in services if isinstance(text := getattr(service, "exposed", None), str))


def warn_of_strangers(exposed: Sequence[str], targets: Iterable[str]) -> None:
    """Log one warning where strangers can reach what is exposed: by an address that is not of this machine alone."""
    reachable = [target for target in targets if _is_reachable(target)]
    if exposed and reachable:
        _log.warning(
            "everybody who reaches %s can speak for a node of the cluster: %s. Say who may with ClusterSecurity",
            " and ".join(reachable),
            "; ".join(exposed),
            extra={"addresses": reachable, "exposed": list(exposed)},
        )


def _is_reachable(target: str) -> bool:
    address = parse_address(target)
    try:
        return isinstance(address, TcpAddress) and not ip_address(address.host.partition("%")[0]).is_loopback
    except ValueError:
        return True  # a name: what it stands for was bound, and may be anything
