"""The settings of an embedded node's parts, and the refusal of those that would be unsafe on such a node."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from orbit_net._base.validation import instance
from orbit_net._transports.common.feature_settings import (
    CoreConfig,
    ParticipantConfig,
    RaftConfig,
    TransactionConfig,
)
from orbit_net.client import TransportConfig
from orbit_net.errors import ConfigurationError
from orbit_net.server import ServerSettings

_MESSAGE_PER_ENTRY: Final = 2
"""The factor by which a message must exceed the largest entry: a batch of entries also has their headers."""


@dataclass(frozen=True, slots=True)
class PartSettings:
    """The checked settings. None leaves a part its own defaults."""

    raft: RaftConfig
    transactions: TransactionConfig | None
    participants: ParticipantConfig | None
    transport: TransportConfig | None
    server: ServerSettings | None


def read_settings(
    raft: RaftConfig,
    transactions: TransactionConfig | None,
    participants: ParticipantConfig | None,
    transport: TransportConfig | None,
    server: ServerSettings | None,
    *,
    has_raft: bool,
    has_peers: bool,
) -> PartSettings:
    """Return the settings of a node. ``has_peers`` is whether other nodes call it. Raises ``ConfigurationError``."""
    instance("raft", raft, RaftConfig)
    instance("transactions", transactions, TransactionConfig)
    instance("participant_config", participants, ParticipantConfig)
    instance("transport", transport, TransportConfig)
    instance("server", server, ServerSettings)
    _check_raft(raft)
    if has_raft and has_peers:
        _check_carries_entries(transport or TransportConfig(), raft)
    if server is not None and has_peers:
        _check_admits_peers(server, transport or TransportConfig())
    if transport is not None and (server is None or server.max_receive_message is None):
        server = replace(server or ServerSettings(), max_receive_message=transport.max_message_size)
    return PartSettings(raft, transactions, participants, transport, server)


def _check_raft(raft: RaftConfig) -> None:
    if not raft.forward:
        raise ConfigurationError(
            "an EmbeddedNode serves on followers too, and so needs RaftConfig.forward. To keep that and the node's own "
            "timeouts, pass raft=dataclasses.replace(EmbeddedNode.DEFAULT_RAFT, ...)"
        )
    core, least = raft.core, CoreConfig().max_bytes
    unsafe = {
        "trusted": (raft.trusted or core.trusted, "a trusted node that stores no log loses acknowledged writes"),
        "core.lease_reads": (core.lease_reads, "a leader whose machine was suspended would return stale states"),
        "core.check_quorum=False": (not core.check_quorum, "a leader without a majority would stay ready"),
        "core.pre_vote=False": (not core.pre_vote, "a node that returns or was removed would depose the leader"),
        f"core.max_bytes below {least:,}": (core.max_bytes < least, "the group's own entries need that size"),
    }
    for name, (is_set, reason) in unsafe.items():
        if is_set:
            raise ConfigurationError(f"an EmbeddedNode refuses RaftConfig.{name}: {reason}")


def _check_carries_entries(transport: TransportConfig, raft: RaftConfig) -> None:
    needed = _MESSAGE_PER_ENTRY * raft.core.max_bytes
    if transport.max_message_size < needed:
        raise ConfigurationError(
            f"TransportConfig.max_message_size is {transport.max_message_size:,}, so a large Raft entry would reach no "
            f"follower, and stop the group: pass transport= with at least {needed:,}, which is twice core.max_bytes"
        )


def _check_admits_peers(server: ServerSettings, transport: TransportConfig) -> None:
    needed = ServerSettings.matching(transport)
    for name in ("max_receive_message", "max_send_message"):
        size = getattr(server, name)
        if size is not None and size < transport.max_message_size:
            raise ConfigurationError(
                f"ServerSettings.{name} is {size:,}, but the node's peers use messages of up to "
                f"{transport.max_message_size:,} bytes: omit it, or lower TransportConfig.max_message_size on all nodes"
            )
    interval, allowed = server.keepalive.min_ping_interval, needed.keepalive.min_ping_interval
    assert allowed is not None
    if (interval is not None and interval > allowed) or server.keepalive.permit_without_calls is False:
        raise ConfigurationError(
            f"ServerSettings.keepalive would close the connections of the node's peers, which may ping every "
            f"{allowed:g} s without a call: omit min_ping_interval and permit_without_calls"
        )
