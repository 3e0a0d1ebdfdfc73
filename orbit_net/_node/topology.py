"""Validation of the arguments that describe a cluster: its peers, its voters and the hosts of its actor types."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any, Final

from orbit_net._base.validation import instance, invalid_argument, several
from orbit_net._rpc.transport.sockets.address import TcpAddress, parse_address
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId

ONLY_VOTERS: Final = (
    "only the voters can use a replicated actor type. Another process must call a voter, through that voter's invoke= "
    "with connect(), or through a gRPC service of your own"
)


@dataclass(frozen=True, slots=True)
class Topology:
    """The cluster as the node ``own`` sees it. ``addresses`` includes that node."""

    own: NodeId
    addresses: Mapping[NodeId, TcpAddress]
    voters: tuple[NodeId, ...]
    hosts: Mapping[str, tuple[NodeId, ...]]
    replicated_types: tuple[str, ...] = ()
    retired_types: tuple[str, ...] = ()
    is_fixed: bool = True

    @property
    def is_voter(self) -> bool:
        """Whether this node is among the voters."""
        return self.own in self.voters

    @property
    def others(self) -> list[NodeId]:
        """The peers except this node."""
        return [peer for peer in self.addresses if peer != self.own]

    @property
    def hosted_types(self) -> list[str]:
        """The actor types that this node hosts."""
        return [actor_type for actor_type, nodes in self.hosts.items() if self.own in nodes]

    def why_no_host(self, actor_type: str) -> str | None:
        """Return why this node cannot use an actor type, if its arguments show a cause."""
        if actor_type in self.retired_types:
            return f"the actor type {actor_type!r} is retired on {self.own}: to use its states, pass its participant"
        if actor_type in self.hosts or actor_type in self.replicated_types:
            return None
        if self.is_voter:
            return (
                f"no active node hosts the actor type {actor_type!r} for {self.own}: it is in neither the participants "
                "nor the hosts of this node. Check its spelling, or add it there"
            )
        return (
            f"{actor_type!r} is not in the hosts of {self.own}, which is no voter. If the type is hosted, add it "
            f"there. Otherwise, {ONLY_VOTERS}"
        )

    async def target_of(self, peer: NodeId) -> str:
        """Return a peer's channel target."""
        return str(self.addresses[peer])


def read_topology(name: str, peers: Any, voters: Any, hosts: Any, participants: Any, *, has_machine: bool) -> Topology:
    """Return the topology that a node's arguments describe. Raises :class:`ConfigurationError`."""
    instance("name", name, str, optional=False)
    addresses = _addresses(peers)
    if name not in peers:
        raise invalid_argument("name", name, f"one of the peers, {_listed(peers)}")
    voting = _nodes("voters", list(peers) if voters is None else voters, peers)
    placed = _hosts(name, peers, hosts, participants)
    for actor_type, participant in (participants or {}).items():
        if isinstance(participant, type) and not hasattr(participant, "apply"):
            raise ConfigurationError(f"participants[{actor_type!r}] is a class: if it is an Actor, pass it in actors=")
    unplaced = sorted(set(participants or ()) - set(placed))
    replicated = tuple(actor_type for actor_type in unplaced if participants[actor_type] is not None)
    retired = tuple(actor_type for actor_type in unplaced if participants[actor_type] is None)
    if voters is not None:
        _check_voter(name, replicated, is_voter=NodeId(name) in voting, has_machine=has_machine)
    return Topology(NodeId(name), addresses, voting, placed, replicated, retired)


def _check_voter(name: str, replicated: tuple[str, ...], *, is_voter: bool, has_machine: bool) -> None:
    if replicated and not is_voter:
        raise ConfigurationError(
            f"{name} is no voter, and cannot have the participant of {replicated[0]!r}, which has no host: "
            f"{ONLY_VOTERS}. Or add {name} to voters, or give the type a host"
        )
    if is_voter is not (has_machine or bool(replicated)):
        remedy = (
            "pass state_machine or actors, or drop it from voters" if is_voter else "add it to voters, or omit them"
        )
        raise ConfigurationError(
            f"{name} must have a state machine or replicated participants if it is a voter, and only then: {remedy}. "
            "actors= counts as a state machine"
        )


def _listed(names: Collection[str]) -> str:
    return ", ".join(sorted(names))


def _addresses(peers: Any) -> dict[NodeId, TcpAddress]:
    if not isinstance(peers, Mapping) or not all(isinstance(each, str) for pair in peers.items() for each in pair):
        raise invalid_argument("peers", peers, "a dict of names and addresses, such as {'a': '10.0.0.1:50051'}")
    names: dict[TcpAddress, str] = {}
    for name, target in peers.items():
        address = _address(f"peers[{name!r}]", target, is_alone=len(peers) == 1)
        if address in names:
            raise ConfigurationError(f"the peers {names[address]} and {name} both have {address}: give each its own")
        names[address] = name
    return {NodeId(name): address for address, name in names.items()}


def _address(argument: str, target: str, *, is_alone: bool) -> TcpAddress:
    try:
        address = parse_address(target)
    except ConfigurationError as error:
        raise ConfigurationError(f"{argument} must be host:port, such as 10.0.0.1:50051: {error}") from None
    # A scheme such as https:// would suggest TLS, which only security= provides.
    if not isinstance(address, TcpAddress) or not address.port or "://" in target:
        raise invalid_argument(argument, target, "host:port, without a scheme and with a port other than 0")
    is_wildcard = address.host in ("", "*") or (address.literal and ip_address(address.host).is_unspecified)
    if is_wildcard and not (is_alone and address.literal):
        raise invalid_argument(argument, target, "an address at which peers reach that node. Pass this one as listen=")
    return address


def _nodes(argument: str, names: Any, peers: Collection[str]) -> tuple[NodeId, ...]:
    listed = several(names)
    if not isinstance(listed, Collection) or not all(isinstance(name, str) and name in peers for name in listed):
        raise invalid_argument(argument, names, f"the names of some of the peers, {_listed(peers)}")
    return tuple(NodeId(name) for name in sorted(set(listed)))


def _hosts(name: str, peers: Collection[str], hosts: Any, participants: Any) -> dict[str, tuple[NodeId, ...]]:
    for argument, given in (("participants", participants), ("hosts", hosts)):
        if given is not None and not (isinstance(given, Mapping) and all(isinstance(key, str) for key in given)):
            raise invalid_argument(argument, given, "a dict whose keys are the names of actor types", secret=True)
    served = [actor_type for actor_type, participant in (participants or {}).items() if participant is not None]
    if hosts is None:
        hosts = dict.fromkeys(served, name) if len(peers) == 1 else {}
    placed = {actor_type: _nodes(f"hosts[{actor_type!r}]", names, peers) for actor_type, names in hosts.items()}
    for actor_type, nodes in placed.items():
        if not nodes:
            raise ConfigurationError(f"no node hosts {actor_type!r}: name one, or omit it from hosts to replicate it")
        if NodeId(name) in nodes and actor_type not in served:
            raise ConfigurationError(f"the node {name} hosts {actor_type!r}: add that type to its participants")
    return placed
