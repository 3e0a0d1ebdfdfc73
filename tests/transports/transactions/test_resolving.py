"""``TransactionNode.resolve_lost()`` commits what any host has committed, and never aborts on a guess."""

from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, TransactionRefused
from orbit_net.model import AddressableReference, NodeId, NodeInfo
from orbit_net.proto.orbit.transactions import TransactionStatusResponse
from orbit_net.server import Server
from orbit_net.transactions import (
    ParticipantConfig,
    ParticipantRegistry,
    TransactionId,
    TransactionNode,
    TransactionOperation,
    TransactionService,
    TransactionVote,
)
from support.embedded_nodes import Amount

pytestmark = pytest.mark.anyio

A, B, C, LOST = map(NodeId, ("a", "b", "c", "lost"))
ANN, BOB, EVE = (AddressableReference.of("Account", name) for name in ("ann", "bob", "eve"))
REMEMBERED = 4


class Hosts:
    """Ann and Bob are on the node a, and Eve is on b."""

    def __init__(self, stack):
        self.stack, self.resolver, self.nodes, self.servers = stack, StaticNodeResolver([]), {}, {}

    async def serve(self, node_id, service):
        self.servers[node_id] = await self.stack.enter_async_context(Server([service]))
        [address] = await self.servers[node_id].listen("127.0.0.1:0")
        self.resolver.add(NodeInfo(node_id, "127.0.0.1", int(address.rpartition(":")[2])))

    async def vote(self, actor, identity):
        await self.nodes[actor].participants.prepare(actor, identity, [TransactionOperation("1", actor, "add", 1)])

    async def commit(self, actor, identity):
        await self.nodes[actor].participants.commit(actor, identity)

    async def prune(self, identity):
        """Commit so many later transactions on a that its history no longer reaches back to this one."""
        for number in range(2, 3 + REMEMBERED):
            other = AddressableReference.of("Account", str(number))
            self.nodes[other] = self.nodes[ANN]
            later = TransactionId.generate(identity.coordinator, log_id=identity.log_id, number=number)
            await self.vote(other, later)
            await self.commit(other, later)


@asynccontextmanager
async def in_doubt(root, coordinator=LOST):
    """Yield the hosts and a transaction for which all actors have voted."""
    identity = TransactionId.generate(coordinator, log_id=7, number=1)
    config = ParticipantConfig(remembered=REMEMBERED)
    async with AsyncExitStack() as stack:
        hosts = Hosts(stack)
        for node_id, actors in {A: [ANN, BOB], B: [EVE]}.items():
            node = TransactionNode(node_id, hosts.resolver, directory=root / node_id.key, participant_config=config)
            node.register("Account", Amount())
            await stack.enter_async_context(node)
            await hosts.serve(node_id, node.service)
            for actor in actors:
                hosts.nodes[actor] = node
                await hosts.vote(actor, identity)
        yield hosts, identity


@pytest.mark.slow
@pytest.mark.parametrize("coordinator", [LOST, A], ids=str)
@pytest.mark.parametrize("committed", [None, ANN, BOB, EVE], ids=str)
async def test_all_actors_commit_if_any_has_committed_and_otherwise_abort(tmp_path, committed, coordinator):
    async with in_doubt(tmp_path, coordinator) as (hosts, identity):
        if committed is not None:
            await hosts.commit(committed, identity)
        for actor in (EVE, ANN):
            await hosts.nodes[actor].resolve_lost(coordinator)
            assert not hosts.nodes[actor].service.in_doubt_transactions
        assert {node.state(actor) for actor, node in hosts.nodes.items()} == {100 if committed is None else 101}


@pytest.mark.slow
@pytest.mark.parametrize(("aborted", "committed"), [(ANN, BOB), (BOB, ANN)], ids=str)
async def test_aborted_actor_does_not_hide_the_commit_of_another_on_its_node(tmp_path, aborted, committed):
    async with in_doubt(tmp_path) as (hosts, identity):
        await hosts.nodes[aborted].participants.find(aborted).abort(identity, "by mistake")
        await hosts.commit(committed, identity)
        assert await hosts.nodes[EVE].resolve_lost(LOST) == {identity: True}


@pytest.mark.slow
async def test_host_whose_history_is_too_short_prevents_an_abort(tmp_path):
    async with in_doubt(tmp_path) as (hosts, identity):
        await hosts.commit(ANN, identity)
        await hosts.commit(BOB, identity)
        await hosts.prune(identity)
        recent = TransactionId.generate(LOST, log_id=7, number=100)
        hosts.nodes[zoe := AddressableReference.of("Account", "zoe")] = node = hosts.nodes[EVE]
        await hosts.vote(zoe, recent)
        with pytest.raises(TransactionRefused, match=r"1 of 2 transactions stay in doubt\. default:a cannot know"):
            await node.resolve_lost(LOST)
        assert node.service.in_doubt_transactions == [identity]


class ByHand:
    async def prepare(self, transaction_id, operations, timeout):
        return TransactionVote.yes()

    async def commit(self, transaction_id):
        pass

    async def abort(self, transaction_id, reason):
        pass

    async def get_transaction_state(self, transaction_id):
        return None


def by_hand():
    registry = ParticipantRegistry()
    registry.add(AddressableReference.of("Stock", "tea"), ByHand())
    return TransactionService(C, registry)


class EarlierRelease(TransactionService):
    async def get_transaction_status(self, request):
        return TransactionStatusResponse()


@pytest.mark.slow
@pytest.mark.parametrize("service", [by_hand, lambda: EarlierRelease(C)], ids=["by hand", "an earlier release"])
async def test_host_that_may_not_report_its_commits_prevents_an_abort_but_no_commit(tmp_path, service):
    async with in_doubt(tmp_path) as (hosts, identity):
        await hosts.serve(C, service())
        with pytest.raises(TransactionRefused, match="default:c cannot know"):
            await hosts.nodes[EVE].resolve_lost(LOST)
        await hosts.commit(ANN, identity)
        assert await hosts.nodes[EVE].resolve_lost(LOST) == {identity: True}


@pytest.mark.slow
async def test_only_the_given_hosts_are_asked(tmp_path):
    async with in_doubt(tmp_path) as (hosts, identity):
        await hosts.serve(C, by_hand())
        with pytest.raises(ConfigurationError, match="hosts"):
            await hosts.nodes[EVE].resolve_lost(LOST, hosts=[1])
        assert await hosts.nodes[EVE].resolve_lost(LOST, hosts=["a", "default:b", B]) == {identity: False}


@pytest.mark.slow
@pytest.mark.parametrize("name", [LOST, "lost", "default:lost"], ids=repr)
async def test_coordinator_may_be_named_in_each_form_and_a_wrong_name_is_refused(tmp_path, name):
    async with in_doubt(tmp_path) as (hosts, identity):
        node = hosts.nodes[EVE]
        with pytest.raises(ConfigurationError, match=r"knows no node 'lots'.*default:lost"):
            await node.resolve_lost("lots")
        assert await node.resolve_lost(A) == {}
        assert await node.resolve_lost(name) == {identity: False}
        assert await node.resolve_lost(name) == {}


@pytest.mark.slow
async def test_nothing_is_resolved_while_a_host_is_down(tmp_path):
    async with in_doubt(tmp_path) as (hosts, identity):
        await hosts.servers[A].aclose()
        with pytest.raises(TransactionRefused, match="without default:a"):
            await hosts.nodes[EVE].resolve_lost(LOST)
        assert hosts.nodes[EVE].service.in_doubt_transactions == [identity]
