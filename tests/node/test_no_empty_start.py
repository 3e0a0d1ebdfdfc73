"""No node, class or restore starts empty or stale beside stored data."""

from dataclasses import dataclass, replace
from decimal import Decimal

import anyio
import pytest

from orbit_net._node.growth import Growth
from orbit_net._transports.group.client import SystemClient
from orbit_net.actors import Actor, ClusterClient, LinkSettings
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.node import EmbeddedNode, NodeConfig, OrbitNode
from orbit_net.status import Status
from support.command_line import CommandLine
from support.group_actors import Purse, Wallet, client_of, states_of, wallets
from support.replicated_nodes import bank, transfer
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

ONE = Decimal(1)


@pytest.fixture(autouse=True)
def quick_elections(monkeypatch):
    monkeypatch.setattr(EmbeddedNode, "DEFAULT_RAFT", replace(EmbeddedNode.DEFAULT_RAFT, election_timeout=(0.4, 0.8)))


@pytest.fixture
def cli(capsys):
    return CommandLine(capsys)


def voters_of(node):
    return "".join(voter.key for voter in node.raft.get_cluster_nodes())


async def test_lone_voter_adds_its_listed_voters_once_all_are_up_and_then_survives_its_disk(cli, tmp_path):
    async with wallets(tmp_path, started=False) as nodes:
        everyone = nodes.peers
        nodes.peers = {"a": everyone["a"]}
        await nodes.start("a")
        await nodes.stop()
        nodes.peers = everyone
        await nodes.start("b", wait=False)
        await nodes.start("a")
        await nodes.nodes["a"].actor(Wallet, "ann").deposit(ONE)
        status, output = await cli.attempt("status --interval 0", everyone["a"])
        assert (status > 0, "only voter" in output, voters_of(nodes.nodes["a"])) == (True, True, "a")
        await nodes.start("c")
        await nodes.nodes["b"].wait_ready()
        await cli("members add", everyone["a"], f"http://{everyone['b']}")
        await until(lambda: voters_of(nodes.nodes["a"]) == "abc")
        await nodes.destroy("a")
        await nodes.start("a")
        assert await states_of(nodes.nodes["a"]) == {"ann": Purse(ONE)}


async def test_lone_voter_with_a_learner_names_the_command_that_makes_its_listed_voters(cli, tmp_path):
    async with wallets(tmp_path, started=False) as nodes:
        everyone = nodes.peers
        nodes.peers = {"a": everyone["a"]}
        await nodes.start("a")
        await nodes.stop()
        nodes.peers = everyone
        await nodes.start("b", wait=False)
        await nodes.start("a")
        await cli("members add --learner", everyone["a"], f"http://{everyone['b']}")
        _, output = await cli.attempt("status --interval 0", everyone["a"])
        assert "Make b, c voters with `orbit-net members add`" in " ".join(output.split())
        await cli("members add", everyone["a"], f"http://{everyone['b']}")
        assert voters_of(nodes.nodes["a"]) == "ab"


async def test_program_adds_the_listed_voters_while_the_lone_voter_does(tmp_path):
    async with wallets(tmp_path, started=False) as nodes:
        everyone = nodes.peers
        nodes.peers = {"a": everyone["a"]}
        await nodes.start("a")
        await nodes.stop()
        nodes.peers = everyone
        await nodes.start("a")
        await nodes.start("b", "c", wait=False)
        raft = nodes.nodes["a"].raft
        await until(lambda: len(raft.status().membership.members) > 1)
        async with anyio.create_task_group() as tasks:
            for name in "cbcb":
                tasks.start_soon(raft.add_node, name, everyone[name])
        assert voters_of(nodes.nodes["a"]) == "abc"


async def test_lone_voter_does_not_add_a_removed_node_that_has_its_log(tmp_path, monkeypatch):
    async def noting(growth):
        answers.append(await are_all_empty(growth))
        return answers[-1]

    answers, are_all_empty = [], Growth._are_all_empty
    monkeypatch.setattr(Growth, "_are_all_empty", noting)
    async with wallets(tmp_path, "ab") as nodes:
        leader = nodes.nodes[await nodes.leader()]
        await leader.raft.remove_node(await nodes.follower())
        await until(lambda: answers)
        assert (answers[0], len(voters_of(leader))) == (False, 1)


def orbit_node(folder):
    return OrbitNode(NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0", "data": str(folder)}))


@pytest.mark.parametrize("has_actors", [True, False], ids=["actors", "participants"])
async def test_orbit_node_refuses_the_folder_of_a_group_also_a_restored_one(cli, tmp_path, has_actors):
    backup = str(tmp_path / "backup")
    async with (wallets if has_actors else bank)(tmp_path, "a") as nodes:
        if has_actors:
            await nodes.nodes["a"].actor(Wallet, "ann").deposit(ONE)
        else:
            await nodes["a"].transact(transfer(1))
        await cli("backup", nodes.peers["a"], backup)
        await nodes.stop()
        cli.options = []
        await cli("snapshot restore", backup, "--name=a", f"--data={tmp_path / 'new'}")
        for folder in ("a", "new"):
            with pytest.raises(ConfigurationError, match="of an EmbeddedNode"):
                await orbit_node(tmp_path / folder).open()
        await nodes.start("a")  # the refusal has changed nothing


@dataclass
class Funds:
    total: int = 0


class Account(Actor[Funds]):
    async def add(self) -> int:
        self.state.total += 1
        return self.state.total


async def test_class_that_replaces_another_with_actors_is_refused_until_it_is_accepted(cli, tmp_path):
    async with wallets(tmp_path, "a") as nodes:
        await nodes.nodes["a"].actor(Wallet, "ann").deposit(ONE)
        await nodes.stop()
        with pytest.raises(ConfigurationError, match="those of Account would start empty") as refused:
            async with nodes.build("a", actors=[Account]) as node:
                await node.wait_stopped()
        await nodes.start("a")
        await cli("state accept", str(refused.value).split("accept ")[1].split()[0], "--target", nodes.peers["a"])
        await nodes.stop()
        await nodes.start("a", actors=[Account])
        assert await nodes.nodes["a"].actor(Account, "ann").add() == 1


ADDED = [Wallet, Account]
REPLACED = [Account]


async def test_check_against_a_group_admits_an_added_class_and_warns_of_one_that_replaces_another(cli, tmp_path):
    async with wallets(tmp_path, "a") as nodes:
        await nodes.nodes["a"].actor(Wallet, "ann").deposit(ONE)
        assert "Compatible" in await cli("state check", f"{__name__}:ADDED", nodes.peers["a"])
        _, output = await cli.attempt("state check", f"{__name__}:REPLACED", nodes.peers["a"])
        assert "a Raft group refuses the new class Account" in output


async def test_new_class_starts_beside_one_that_an_earlier_deployment_has_dropped(actor_cluster):
    class Other(Account):
        pass

    group = await actor_cluster(Wallet, Other, group=True)
    await group.actor(Wallet, "ann").deposit(ONE)
    await group.restart(Other)
    await group.restart(Other, Account)
    assert await group.actor(Account, "ann").add() == 1


async def test_watch_waits_for_a_new_group_but_a_misspelt_name_fails(tmp_path):
    async def follow(actors):
        seen.append(await anext(actors.watch(Wallet)))

    seen = []
    async with wallets(tmp_path, started=False) as nodes:
        await nodes.start("a", "b", wait=False)
        async with client_of(nodes, "a") as client, anyio.create_task_group() as tasks:
            for actors in (client, *nodes.nodes.values()):
                tasks.start_soon(follow, actors)
            await nodes.start("c")
            await client.actor(Wallet, "ann").deposit(ONE)
            with pytest.raises(RpcError, match="check its spelling") as raised:
                await anext(client.watch("Walet"))
    assert (seen, raised.value.status) == ([("ann", Purse(ONE))] * 3, Status.NOT_FOUND)


async def test_start_confirms_its_replica_once_however_many_classes_it_has(actor_cluster, monkeypatch):
    async def counted(self, timeout):
        reads.append(timeout)
        await read_index(self, timeout)

    group = await actor_cluster(Wallet, Account, group=True)
    reads, read_index = [], SystemClient.read_index
    monkeypatch.setattr(SystemClient, "read_index", counted)
    await group.restart()
    assert len(reads) == 1


async def test_watch_tries_to_reconnect_as_often_as_the_calls_do_in_a_long_outage(virtual_time):
    async def refuse(address):
        attempts.append(anyio.current_time())
        raise ConnectionRefusedError

    attempts = []
    async with ClusterClient("a:1", connector=refuse) as client:
        with anyio.move_on_after(600):
            await anext(client.watch(Wallet))
    late = [time for time in attempts if time > attempts[0] + 300]
    assert len(late) > 300 / LinkSettings().backoff.maximum / 1.5


async def test_repair_from_an_outdated_document_erases_nothing_unless_it_is_forced(cli, tmp_path):
    async with wallets(tmp_path, "a") as nodes:
        address, wallet = nodes.peers["a"], nodes.nodes["a"].actor(Wallet, "ann")
        await wallet.deposit(ONE)
        document = await cli("state show", address, "Wallet/ann", "--json")
        await wallet.deposit(ONE)
        status, output = await cli.attempt("state put", address, "Wallet/ann", document)
        assert (status, "--force" in output, await wallet.read()) == (74, True, Purse(Decimal(2)))
        await cli("state put", address, "Wallet/ann", document, "--force")
        assert await wallet.read() == Purse(ONE)
        await cli("state put", address, "Wallet/ann", '{"state": {"balance": "7", "notes": []}}')
        assert await wallet.read() == Purse(Decimal(7))


async def test_repair_with_another_type_of_key_names_the_option(cli, tmp_path):
    async with wallets(tmp_path, "a") as nodes:
        await nodes.nodes["a"].actor(Wallet, 7).deposit(ONE)
        document = await cli("state show", nodes.peers["a"], "Wallet/7", "--key-type", "int", "--json")
        status, output = await cli.attempt("state put", nodes.peers["a"], "Wallet/7", document)
        assert (status, "--key-type" in output, "remove" in output) == (2, True, False)


async def test_commands_name_an_unknown_type_the_form_of_a_value_and_the_leaders(cli, tmp_path):
    async with wallets(tmp_path, "ab") as nodes:
        address = nodes.peers["a"]
        outputs = [(await cli.attempt("state show", address, f"{name}/ann"))[1] for name in ("Wallet", "Walet")]
        assert ["is unknown" in output for output in outputs] == [False, True]
        _, output = await cli.attempt("invoke", address, "Wallet/ann", "deposit", '["1,50"]')
        assert "expected a number, such as 12.50" in output
        leader, follower = await nodes.leader(), await nodes.follower()
        assert await cli("move-leader", address, follower) == f"Leadership transferred from {leader} to {follower}\n"
