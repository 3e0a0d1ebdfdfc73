"""Tells the nodes that join a cluster where its founders are.

A founder has no address in the log. It cannot simply get one, because a stored address overrules the transport's, and
programs move a founder by changing their configuration. So each change of members carries the leader's addresses of the
founders as hints, which a node uses only if it has no address. A program's own serialisation drops them.
Copies of one entry may thus differ in their hints, on which no decision of Raft depends.

At a restart, what the log stores overrules the arguments:

- ``cluster_nodes`` differs from the stored members: The list is ignored. The node logs a warning once it can tell that
  no change of members explains the difference.
- The transport has another address than ``add_node`` or ``move_node`` stored: The stored address is used. If it fails,
  the warning names both.
- The transport has no address for a founder: The node uses the address that the leader's ``GrpcRaftTransport`` had at
  the last change of members. List the founders yourself if that was a wildcard, or if your own storage or transport
  serialises memberships.
- You call ``update_node_address`` after ``start()``: The address holds until that member is moved, or this node
  restarts.

A node never tries the given address by itself, because a replaced member with the same name may still run there. An
``OrbitNode`` does not compare ``[peers]`` with the members.
"""

from __future__ import annotations

import logging
from ipaddress import ip_address
from typing import TYPE_CHECKING

from orbit_net._rpc.transport.sockets.address import parse_address
from orbit_net._transports.raft.core.membership import hinted, hints_of
from orbit_net._transports.raft.sending.grpc_transport import GrpcRaftTransport, address_tables
from orbit_net._transports.raft.storage.encoding import check_address
from orbit_net.errors import ConfigurationError
from orbit_net.net import TcpAddress

if TYPE_CHECKING:
    from orbit_net._transports.raft.core.membership import Membership
    from orbit_net._transports.raft.core.raft import RaftCore

_log = logging.getLogger("orbit_net.raft")


def with_hints(target: Membership, current: Membership, transport: object) -> Membership:
    """Return ``target`` with a hint for each member without an address, from ``transport`` or else from ``current``."""
    _, addresses = address_tables(transport)
    known = dict(hints_of(current))
    known.update((name, address) for name, address in addresses.items() if _is_shareable(address))
    founders = target.members - dict(target.addresses).keys()
    return hinted(target, [(name, known[name]) for name in founders if name in known])


def warn_of_unshared_addresses(core: RaftCore, added: str, transport: object) -> None:
    """Warn of the members whose address the node ``added`` cannot learn from the log."""
    if not isinstance(transport, GrpcRaftTransport):  # a program's own transport may need none
        return
    membership = core.log.membership
    unshared = membership.members - dict(membership.addresses).keys() - dict(hints_of(membership)).keys()
    if unshared:
        _log.warning(
            "%s cannot share the address of %s with the new member %s, because its transport lists a wildcard or none. "
            "Unless that node's own transport has it, call move_node() with an address that the other nodes can reach",
            core.id,
            ", ".join(sorted(unshared)),
            added,
        )


def _is_shareable(address: str) -> bool:
    """Return False for what the log cannot store, and for a wildcard: a node may list itself as it listens."""
    try:
        parsed = parse_address(check_address(address))
    except ConfigurationError:
        return False
    if not isinstance(parsed, TcpAddress):
        return True
    if not parsed.host or not parsed.port:
        return False
    try:
        return not ip_address(parsed.host).is_unspecified
    except ValueError:  # a host name
        return True
