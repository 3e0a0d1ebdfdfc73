"""Each procedure of orbit-node.md and of two-phase commit, run by the pages' commands against processes under load.

On one machine, a node trusts every caller unless it is told not to. So the clusters are secured, except in one run.
"""

import json
import os
import re
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from administration.app import book
from administration.cluster import Cluster, CommandFailed
from administration.ledger import Ledger, accounts_on
from administration.random_run import resolve_in_doubt

from orbit_net._transports.transactions.convert import TransactionMessageConverter
from orbit_net.model import NodeId
from orbit_net.proto.orbit.transactions import TransactionMessageRequest
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.transactions import Prepare, TransactionId, TransactionOperation
from support.secured_cluster import SecuredCluster
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow, pytest.mark.timeout(600)]

PAGES = Path(__file__).parents[2] / "docs"
RUNBOOK = (PAGES / "operations/runbook.md").read_text("utf-8")
SECTIONS = {
    section.partition("\n")[0]: re.findall(r"^ *orbit-net (.+)$", section, re.MULTILINE)
    for page in ("transports/running-transactions.md", "operations/orbit-node.md")
    for section in (PAGES / page).read_text("utf-8").split("\n## ")[1:]
}
BACK_UP = RUNBOOK.partition("\n## Back up\n")[2].partition("\n## ")[0]
SECTIONS["Back up"] = [  # the page refers to the commands of runbook.md
    command.replace(" --as-node a", "").replace("group.backup", "cluster.backup")
    for command in re.findall(r"^orbit-net ((?:backup|snapshot status) .+)$", BACK_UP, re.MULTILINE)
]
READ_ONLY = {"Check the cluster", "Where state is stored", "Before deleting a data folder", "Back up"}
RESTARTS_ALWAYS = bool(os.environ.get("TEST_ORBIT_NET_RESTARTS"))
"""Whether all nodes restart after each procedure, and not only after the last one on a cluster."""


@pytest.fixture
def anyio_backend():
    """The nodes run on both event loops; the test itself needs only one."""
    return "asyncio"


class Operator:
    """Runs the commands of a section in their order."""

    def __init__(self, cluster, ledger):
        self.cluster = cluster
        self.ledger = ledger
        self._commands = []

    @asynccontextmanager
    async def section(self, *titles):
        """Check that the block runs all commands of some sections, that each voter can lead, and nothing is lost."""
        self._commands = [command for title in titles for command in SECTIONS[title]]
        yield
        assert self._commands == []
        await self.cluster.wait_healthy(self.cluster.running)
        if not READ_ONLY.issuperset(titles):
            for name in self.cluster.running:
                await self.cluster.lead(name)
            if RESTARTS_ALWAYS:
                await self.restart_each()
        if self.ledger is not None:
            await self.ledger.verify()
            await self.ledger.wait_for_progress(3)

    async def restart_each(self):
        for name in self.cluster.running:
            await self.cluster.stop(name)
            self.cluster.start(name)
            await self.cluster.wait_healthy(self.cluster.running)

    async def next(self):
        command = self._commands.pop(0).replace("10.0.0.", f"{self.cluster.net}.")
        if started := re.fullmatch(r"serve app:new_node --config (\w)\.toml", command):
            self.cluster.start(started[1])
            return await self.cluster.wait(started[1], lambda report: True)
        return await self.cluster.run(command)

    async def accounts_on(self, names):
        return accounts_on(json.loads(await self.run("members homes", "--json")), names)

    async def run(self, command, options=""):
        return await self.cluster.run(f"{command} --plaintext {self.cluster.address('a')} {options}")

    async def back_up(self):
        """Return the ledger's clock at the start of the backup."""
        clock = self.ledger.clock
        async with self.section("Back up"):
            assert "shards 3" in await self.next()
            assert "shards 3" in await self.next()
        return clock

    async def add_d(self, peers):
        async with self.section("Add a node"):
            self.cluster.configure("d", peers, joins=True)
            await self.next()
            await self.next()
            self.cluster.configure(peers.replace("d", ""), peers)


@asynccontextmanager
async def operating(cluster):
    with cluster:
        cluster.configure("abc", "abc")
        cluster.start("abc")
        await cluster.wait_healthy("abc")
        ledger = Ledger(cluster, keys=True)
        async with ledger.load(2):
            await ledger.wait_for_progress(20)
            operator = Operator(cluster, ledger)
            yield operator
            await operator.restart_each()
            await ledger.wait_for_progress(3)
        await ledger.verify()


@pytest.mark.release
@pytest.mark.parametrize("kind", [SecuredCluster, Cluster], ids=["secured", "open"])
async def test_runbook_adds_replaces_removes_and_restores_nodes_under_load(tmp_path, kind):
    async with operating(kind(tmp_path)) as operator:
        cluster, ledger = operator.cluster, operator.ledger
        async with operator.section("Where state is stored"):
            assert "shard b, node b, log " in await operator.next()

        async with operator.section("Check the cluster"):
            await operator.next()

        async with operator.section("Restart a node"):  # tests/releases does this with the code of a release
            await cluster.stop("a")
            await operator.next()
            await cluster.wait("a")
            await operator.next()

        async with operator.section("Change a node's address"):
            await cluster.stop("b")
            cluster.move("b")
            cluster.configure("abc", "abc")
            await operator.next()
            await cluster.update_member("b")
            await operator.next()

        await operator.add_d("abcd")

        async with operator.section("Replace a node", "Undo a removal"):
            await operator.next()
            await cluster.wait("c", lambda report: "members add" in str(report.not_ready))
            await operator.next()

        async with operator.section("Replace a node"):
            await operator.next()
            await cluster.stop("c")
            cluster.configure("abd", "abd")

        async with operator.section("Remove a node"):
            await operator.next()
            await cluster.stop("b")
        async with operator.section("Before deleting a data folder"):
            assert " b  " not in await operator.next()
            cluster.wipe("bc")
        assert "shard c, node d" in await operator.run("members homes")

        saved_at = await operator.back_up()

        async with operator.section("Restore"):
            cluster.kill("ad")
            cluster.configure("ef", "ef")
            for _ in range(2):
                await operator.next()
            ledger.roll_back(saved_at)
            for _ in range(2):
                await operator.next()


@pytest.mark.release
async def test_runbook_recovers_from_a_lost_disk_and_a_lost_majority(tmp_path):
    async with operating(SecuredCluster(tmp_path)) as operator:
        cluster, ledger = operator.cluster, operator.ledger
        saved_at = await operator.back_up()

        async with operator.section("A lost disk", "A lost shard"):
            lost = await operator.accounts_on("b")
            cluster.kill("b")
            cluster.wipe("b")
            await operator.next()
            await cluster.wait("b")
            await resolve_in_doubt(cluster, "b")
            ledger.forgive(lost, saved_at)
            await ledger.verify(lost, "orbit-net members accept-loss")
            with pytest.raises(CommandFailed, match="degraded"):
                await operator.run("status", "--interval 0")
            await operator.next()

        async with operator.section("A lost majority", "A shard on a node that is gone"):
            lost, clock = await operator.accounts_on("bc"), ledger.clock
            committed = max([(await cluster.report(name)).raft.commit_index for name in "abc"])
            await cluster.wait("a", lambda report: report.raft.last_index >= committed)
            cluster.kill("abc")
            ledger.forget_keys(clock)
            ledger.forgive(lost, saved_at)
            cluster.configure("a", "a", joins=True)
            for _ in range(3):
                await operator.next()
            await operator.run("members remove", "b --accept-loss --backup cluster.backup")
            await resolve_in_doubt(cluster, "bc")

        await operator.add_d("ad")


@pytest.mark.release
async def test_runbook_removes_a_dead_node_and_resolves_its_transaction(tmp_path):
    async with operating(SecuredCluster(tmp_path)) as operator:
        cluster, ledger = operator.cluster, operator.ledger
        saved_at = await operator.back_up()

        async with operator.section(
            "Remove a node that is gone", "A shard on a node that is gone", "Resolve transactions in doubt"
        ):
            lost = await operator.accounts_on("c")
            cluster.kill("c")
            await prepare_for_lost_coordinator(cluster, "c")  # only a member may send that
            ledger.forgive(lost, saved_at)
            with pytest.raises(CommandFailed, match="--accept-loss"):
                await operator.next()
            await operator.next()
            assert "Book/stuck" in await operator.next()
            assert (await operator.next()).splitlines() == ["a: prepared", "b: unknown", "c: no answer"]
            assert "is aborted for Book/stuck" in await operator.next()
            await resolve_in_doubt(cluster, "c")


@pytest.mark.release
async def test_runbook_backup_works_after_each_node_loss_in_a_cluster_without_2pc(tmp_path):
    with SecuredCluster(tmp_path, participants=False) as cluster:
        operator = Operator(cluster, None)

        async def back_up():
            await cluster.wait(cluster.running, lambda report: report.raft.leader and not report.not_ready)
            await cluster.put(b"keys/later")
            assert b"keys/first" in (await cluster.keys(b"keys/"))[0]
            assert "Backup saved" in await operator.run("backup", "cluster.backup")

        cluster.configure("abc", "abc")
        cluster.start("abc")
        await cluster.wait_healthy("abc")
        await cluster.put(b"keys/first")

        async with operator.section("A lost disk"):
            await cluster.stop("b")
            cluster.wipe("b")
            await operator.next()
        await back_up()

        async with operator.section("Remove a node that is gone"):
            await cluster.stop("c")
            assert "removed from cluster" in await operator.next()
        await back_up()

        async with operator.section("A lost majority"):
            cluster.kill("ab")
            cluster.configure("a", "a")
            for _ in range(2):
                await operator.next()
        await back_up()


async def prepare_for_lost_coordinator(cluster, coordinator):
    identity = TransactionId("3f2a0000-0000-4000-8000-000000000000", NodeId(coordinator), 1)
    prepare = Prepare(identity, (TransactionOperation("1", book("stuck"), "enter", 1),))
    request = TransactionMessageRequest(
        sender_node_id=coordinator,
        target_actor_type="Book",
        target_actor_key="stuck",
        message=TransactionMessageConverter.to_proto(prepare),
        inline_reply=True,
    )
    async with cluster.operator_channel("a", sender=coordinator) as channel:
        assert (await TransactionServiceStub(channel).send_transaction_message(request, timeout=HANG)).success


def test_every_runbook_section_with_commands_has_a_test():
    source = Path(__file__).read_text("utf-8")
    run = "".join(re.findall(r"\.section\(([^)]+)\):", source))
    assert [title for title, commands in SECTIONS.items() if commands and f'"{title}"' not in run] == []
