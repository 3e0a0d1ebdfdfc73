"""An ``EmbeddedNode`` takes the settings of its parts, and refuses those that would be unsafe."""

from dataclasses import replace

import pytest

from orbit_net.client import TransportConfig
from orbit_net.errors import ConfigurationError, TransactionRefused
from orbit_net.model import AddressableReference, NodeId
from orbit_net.node import EmbeddedNode
from orbit_net.raft import CoreConfig, RaftConfig, ReplicatedKeyValue
from orbit_net.server import ServerKeepaliveSettings, ServerSettings
from orbit_net.transactions import ParticipantConfig, TransactionConfig
from support.command_line import CommandLine
from support.embedded_nodes import ANN, Amount, change, member, peers_named, running

pytestmark = pytest.mark.anyio

MIB = 1024 * 1024


def raft(**fields):
    return replace(EmbeddedNode.DEFAULT_RAFT, **fields)


@pytest.mark.slow
async def test_each_part_follows_its_settings(tmp_path, capsys):
    peers = peers_named("a", "b")
    options = {
        "participants": {"Account": Amount()},
        "raft": raft(max_idempotency_keys=1, core=CoreConfig(max_bytes=18 * MIB, max_uncommitted=40 * MIB)),
        "transactions": TransactionConfig(max_operations=1),
        "participant_config": ParticipantConfig(max_waiting=3),
        "transport": TransportConfig(max_message_size=36 * MIB),
        "server": ServerSettings(max_concurrent_streams=50),
    }
    async with running(member(name, peers, tmp_path, **options) for name in peers) as [a, b]:
        await ReplicatedKeyValue(a.raft).put("large", "x" * 17 * MIB)  # above the default size of a message
        assert len(await ReplicatedKeyValue(b.raft).get("large")) == 17 * MIB
        await change(a, ANN, idempotency_key="first")
        with pytest.raises(TransactionRefused, match="max_idempotency_keys") as at_limit:
            await change(a, ANN, idempotency_key="second")
        with pytest.raises(TransactionRefused, match="another request") as reused:
            await change(a, AddressableReference.of("Account", "bob"), idempotency_key="first")
        assert (at_limit.value.retryable, reused.value.retryable) == (True, False)
        status = await CommandLine(capsys)("status --interval 0", peers["a"])
        assert "idempotency keys hold for only 10 min" in status
        with pytest.raises(TransactionRefused, match="max_operations"):
            await change(a, ANN, ANN)
        assert (a.server.settings.max_concurrent_streams, a.transactions.participants.config.max_waiting) == (50, 3)


@pytest.mark.once
@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"raft": RaftConfig()}, "DEFAULT_RAFT"),
        ({"raft": {"forward": True}}, "RaftConfig"),
        ({"raft": raft(trusted=[NodeId("b")])}, "trusted"),
        ({"raft": raft(core=CoreConfig(lease_reads=True))}, "lease_reads"),
        ({"raft": raft(core=CoreConfig(check_quorum=False))}, "check_quorum"),
        ({"raft": raft(core=CoreConfig(pre_vote=False))}, "pre_vote"),
        ({"raft": raft(core=CoreConfig(max_bytes=1_000))}, "max_bytes below"),
        ({"raft": raft(core=CoreConfig(max_bytes=9 * MIB))}, "max_message_size"),
        ({"transport": TransportConfig(max_message_size=MIB)}, "max_message_size"),
        ({"server": ServerSettings(max_receive_message=MIB)}, "max_receive_message"),
        ({"server": ServerSettings(max_send_message=MIB)}, "max_send_message"),
        ({"server": ServerSettings(keepalive=ServerKeepaliveSettings(min_ping_interval=300))}, "keepalive"),
        ({"transactions": ParticipantConfig()}, "TransactionConfig"),
    ],
)
async def test_unsafe_setting_is_refused(tmp_path, options, text):
    with pytest.raises(ConfigurationError, match=text):
        member("a", {"a": "127.0.0.1:1", "b": "127.0.0.1:2"}, tmp_path, **options)
