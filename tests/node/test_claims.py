"""A node's peers notice that it has lost its folder or has other ``hosts``, before an actor restarts from scratch."""

import re
import shutil
from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, RpcError, TransactionAborted, TransactionRefused
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.node import EmbeddedNode
from orbit_net.proto.orbit.embedded import Claim, Placement, Route
from orbit_net.proto.orbit.embedded.services import ClaimServiceStub
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.transactions import TransactionNode, move_states
from support.embedded_nodes import (
    ACCOUNTS,
    ANN,
    TEA,
    Amount,
    change,
    host,
    logged,
    member,
    peers_named,
    running,
    secret,
)
from support.settle import until

pytestmark = pytest.mark.anyio

ON_A, ON_B, ON_BOTH = {"Account": "a"}, {"Account": "b"}, {"Account": ["a", "b"]}


async def pay_once(peers, root, hosts, **options):
    """Run all peers, and bring each of the accounts to 70."""
    async with running(host(name, peers, root, hosts, **options) for name in peers) as nodes:
        await change(nodes[0], ANN, *ACCOUNTS)


async def balances(node):
    return set((await node.transactions.coordinator.snapshot([ANN, *ACCOUNTS])).values())


@pytest.mark.slow
async def test_services_with_different_participants_commit_together_and_keep_their_states(tmp_path):
    peers, hosts = peers_named("shop", "bank"), {"Stock": "shop", "Account": "bank"}
    for expected in (70, 40):
        shop = EmbeddedNode("shop", peers, data=tmp_path / "shop", hosts=hosts, participants={"Stock": Amount()})
        bank = EmbeddedNode("bank", peers, data=tmp_path / "bank", hosts=hosts, participants={"Account": Amount()})
        async with bank, shop:
            await change(shop, TEA, ANN)
            assert [shop.transactions.state(TEA), bank.transactions.state(ANN)] == [expected, expected]


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"security": secret()}], ids=["open", "secured"])
async def test_lost_folder_is_refused_until_it_is_replaced_and_then_the_old_one_is(tmp_path, options):
    peers = peers_named("a", "b")
    await pay_once(peers, tmp_path, ON_A, **options)
    async with host("b", peers, tmp_path, ON_A, **options):
        with pytest.raises(ConfigurationError, match="Check its path and volume") as refusal:
            await host("a", peers, tmp_path / "new", ON_A, **options).open()
        [lost] = re.findall("replaces='(.*)'", str(refusal.value))
        async with host("a", peers, tmp_path / "new", ON_A, replaces=f" {lost.upper()}\n", **options) as node:
            assert node.transactions.state(ANN) == 100
        with pytest.raises(ConfigurationError, match="remove that argument"):
            await host("a", peers, tmp_path, ON_A, replaces=lost, **options).open()
        for root, replaces in ((tmp_path / "third", lost), (tmp_path, None)):
            with pytest.raises(ConfigurationError, match="another folder"):
                await host("a", peers, root, ON_A, replaces=replaces, **options).open()


@pytest.mark.slow
@pytest.mark.usefixtures("impatient")
async def test_node_with_a_lost_folder_waits_for_its_peer_and_stops_when_that_objects(tmp_path, caplog):
    peers = peers_named("a", "b")
    await pay_once(peers, tmp_path, ON_A)

    async def run():
        async with host("a", peers, tmp_path / "new", ON_A) as node:
            with pytest.raises(TransactionRefused, match="waits until default:b"):
                node.transactions.state(ANN)
            assert f"until default:b responds at {peers['b']}" in await logged(caplog, "refuses transactions")
            async with host("b", peers, tmp_path, ON_A):
                await anyio.sleep_forever()

    with pytest.raises(ConfigurationError, match="another folder"):
        await run()
    async with host("a", peers, tmp_path, ON_A) as node:  # the right folder needs no peer
        assert await balances(node) == {70}


@pytest.mark.slow
async def test_peer_that_runs_only_raft_notices_a_lost_folder(tmp_path):
    peers = peers_named("a", "b")
    async with member("b", peers, tmp_path, voters=["b"]):
        async with host("a", peers, tmp_path, ON_A) as node:
            await change(node, ANN)
        with pytest.raises(ConfigurationError, match="another folder"):
            await host("a", peers, tmp_path / "new", ON_A).open()


@pytest.mark.slow
async def test_peer_that_has_lost_its_own_folder_gets_the_claim_again(tmp_path):
    peers = peers_named("a", "b")
    await pay_once(peers, tmp_path, ON_A)
    shutil.rmtree(tmp_path / "b")
    async with host("a", peers, tmp_path, ON_A) as node, host("b", peers, tmp_path, ON_A):
        await until((tmp_path / "b/transactions/votes/.hosts.json").exists, seconds=20)  # before the periodic round
        await node.aclose()
        with pytest.raises(ConfigurationError, match="another folder"):
            await host("a", peers, tmp_path / "new", ON_A).open()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "name", "after"),
    [(ON_A, "b", ON_B), (ON_A, "a", ON_B), (ON_BOTH, "a", ON_A), (ON_A, "b", ON_BOTH), (ON_BOTH, "c", ON_A)],
    ids=["new host", "old host", "host dropped", "host added", "outdated coordinator"],
)
async def test_node_with_other_hosts_is_refused(tmp_path, before, name, after):
    peers = peers_named("a", "b", "c")
    await pay_once(peers, tmp_path, before)
    async with running(host(other, peers, tmp_path, before) for other in peers if other != name):
        with pytest.raises(ConfigurationError, match="move_states"):
            await host(name, peers, tmp_path, after).open()


@pytest.mark.slow
async def test_wrong_claim_is_recorded_nowhere(tmp_path):
    peers = peers_named("a", "b", "c")
    async with running([host("b", peers, tmp_path, {}), host("c", peers, tmp_path, ON_B)]):
        with pytest.raises(ConfigurationError, match="same hosts"):
            await host("a", peers, tmp_path, ON_A).open()
    assert not list(tmp_path.rglob(".hosts.json"))


@pytest.mark.slow
async def test_host_refuses_an_actor_that_a_running_coordinator_misplaces(tmp_path):
    peers = peers_named("a", "b", "c")
    await pay_once(peers, tmp_path, ON_BOTH)
    async with host("c", peers, tmp_path, ON_A) as outdated, running(host(n, peers, tmp_path, ON_BOTH) for n in "ab"):
        with pytest.raises(TransactionAborted, match="does not belong"):
            await change(outdated, *ACCOUNTS)


@pytest.mark.slow
@pytest.mark.usefixtures("impatient")
async def test_new_node_waits_until_its_peers_list_it(tmp_path, caplog):
    peers, hosts = peers_named("a", "b"), {"Account": "a", "Stock": "b"}
    async with host("b", peers, tmp_path, hosts) as node:
        async with host("a", {"a": peers["a"]}, tmp_path, ON_A):
            await logged(caplog, "security of both: PERMISSION_DENIED: the caller is not among the other peers")
        async with host("a", peers, tmp_path, hosts):
            await change(node, ANN, TEA)
            assert node.transactions.state(TEA) == 70


@pytest.mark.slow
@pytest.mark.parametrize("after", [ON_B, ON_BOTH], ids=["moved", "shared"])
async def test_hosts_change_after_a_move_in_which_only_the_hosts_take_part(tmp_path, after):
    peers = peers_named("a", "b", "c")
    await pay_once(peers, tmp_path, ON_A)
    assert await move_states({"a": tmp_path / "a", "b": tmp_path / "b"}, after | {"Voucher": "c"}) > 0
    async with running(host(name, peers, tmp_path, after) for name in "cab") as [coordinator, _, new_host]:
        assert await balances(coordinator) == {70}
        await new_host.aclose()
        with pytest.raises(ConfigurationError, match="another folder"):
            await host("b", peers, tmp_path / "mistyped", after).open()


@pytest.mark.slow
async def test_move_gives_a_new_node_its_folder(tmp_path):
    peers = peers_named("a", "b")
    await pay_once({"a": peers["a"]}, tmp_path, ON_A)
    await move_states({name: tmp_path / name for name in peers}, ON_BOTH, new="b")
    async with running(host(name, peers, tmp_path, ON_BOTH) for name in peers) as [node, _]:
        assert await balances(node) == {70}


async def test_move_without_the_folder_of_a_host_is_refused(tmp_path):
    await pay_once(peers_named("a"), tmp_path, ON_A)
    with pytest.raises(ConfigurationError, match="no entry for the node default:b"):
        await move_states({"a": tmp_path / "a"}, ON_BOTH)
    with pytest.raises(ConfigurationError, match="the names of nodes"):
        await move_states({NodeId("a"): tmp_path / "a"}, ON_A)


@asynccontextmanager
async def bare(name, peers, root):
    """Run one of two hosts of the accounts from the parts."""
    ports = {peer: int(address.rpartition(":")[2]) for peer, address in peers.items()}
    nodes = [NodeInfo(NodeId(peer), "127.0.0.1", ports[peer], NodeCapabilities(("Account",))) for peer in peers]
    folder = root / name / "transactions"
    node = TransactionNode(NodeId(name), StaticNodeResolver(nodes), directory=folder)
    node.register("Account", Amount())
    async with node, Server([node.service]) as server:
        await server.listen(peers[name])
        yield


def embedded(name, peers, root):
    return host(name, peers, root, ON_BOTH)


@pytest.mark.slow
@pytest.mark.parametrize(("old", "new"), [(bare, embedded), (embedded, bare)], ids=["bare peer", "bare newcomer"])
async def test_mistyped_folder_after_a_move_is_noticed_between_the_parts_and_a_node(tmp_path, old, new):
    peers = peers_named("a", "b")
    await pay_once({"a": peers["a"]}, tmp_path, ON_A)
    await move_states({name: tmp_path / name for name in peers}, ON_BOTH, new=["b"])
    async with old("a", peers, tmp_path):
        with pytest.raises(ConfigurationError, match="in another folder"):
            async with new("b", peers, tmp_path / "mistyped"):
                pass
        async with new("b", peers, tmp_path):
            pass


async def test_node_warns_if_no_peer_records_its_folder(tmp_path, caplog):
    peers = peers_named("a", "b")
    async with EmbeddedNode("b", peers), host("a", peers, tmp_path, ON_A) as node:
        assert node.transactions.state(ANN) == 100
    assert "a loss of its folder will go unnoticed" in caplog.text


@pytest.mark.slow
async def test_damaged_record_of_a_peer_is_no_agreement(tmp_path):
    peers = peers_named("a", "b")
    await pay_once(peers, tmp_path, ON_A)
    (tmp_path / "b/transactions/votes/.hosts.json").write_text("{")
    async with host("b", peers, tmp_path, ON_A), host("a", peers, tmp_path / "new", ON_A) as node:
        with pytest.raises(TransactionRefused, match="waits until default:b"):
            node.transactions.state(ANN)


@pytest.mark.parametrize(
    ("options", "sender", "hosts", "status"),
    [
        ({"security": secret()}, "default:a", ["default:a"], Status.PERMISSION_DENIED),
        ({}, "default:x", ["default:x"], Status.PERMISSION_DENIED),
        ({}, "default:b", ["default:b"], Status.PERMISSION_DENIED),
        ({}, "default:a", ["default:b"], Status.INVALID_ARGUMENT),
    ],
    ids=["not authenticated", "not listed", "own name", "no host of its own type"],
)
async def test_claim_of_anything_but_a_peer_is_rejected(tmp_path, options, sender, hosts, status):
    peers = peers_named("a", "b")
    placement = Placement(actor_type="Account", hosts=hosts, is_stored=True)
    async with host("b", peers, tmp_path, {}, **options), Channel(peers["b"]) as channel:
        with pytest.raises(RpcError) as raised:
            await ClaimServiceStub(channel).check_claim(
                Claim(route=Route(caller=sender, callee="default:b"), placements=[placement], log_id=7, is_binding=True)
            )
    assert raised.value.status is status
    assert not list(tmp_path.rglob(".hosts.json"))


@pytest.mark.slow
async def test_state_of_another_hosts_actor_is_refused_and_not_initial(tmp_path):
    peers = peers_named("a", "b")
    await pay_once(peers, tmp_path, ON_BOTH)
    async with running(host(name, peers, tmp_path, ON_BOTH) for name in peers) as nodes:
        for account in ACCOUNTS:
            owner = await nodes[0].transactions.sender.resolver.resolve_addressable(account)
            own, other = nodes if owner == NodeId("a") else reversed(nodes)
            assert own.transactions.state(account) == 70
            with pytest.raises(TransactionRefused, match="read it with coordinator"):
                other.transactions.state(account)


@pytest.mark.slow
async def test_node_logs_that_another_peer_responds_at_an_address(tmp_path, caplog):
    peers = peers_named("a", "b", "c")
    swapped = peers | {"b": peers["c"], "c": peers["b"]}
    async with running(
        [*(host(name, peers, tmp_path, {}) for name in "bc"), host("a", swapped, tmp_path, ON_A)]
    ) as nodes:
        assert "default:c responds at this address" in await logged(caplog, "default:a cannot work with default:b")
        with pytest.raises(TransactionRefused):
            nodes[2].transactions.state(ANN)


async def test_node_logs_that_a_host_lacks_its_participant(tmp_path, caplog):
    peers = peers_named("a", "b")
    async with EmbeddedNode("b", peers, data=tmp_path / "b"), host("a", peers, tmp_path, ON_B):
        assert "does not host 'Account'" in await logged(caplog, "default:a cannot work with default:b")


async def test_node_logs_that_a_peer_does_not_list_it(tmp_path, caplog):
    peers = peers_named("a", "b")
    async with host("a", {"a": peers["a"]}, tmp_path, ON_A), host("b", peers, tmp_path, ON_A):
        assert "add it there, and restart a" in await logged(caplog, "default:b cannot work with default:a")
