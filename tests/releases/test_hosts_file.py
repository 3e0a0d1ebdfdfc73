"""The file ``votes/.hosts.json`` keeps its format, so a rollback keeps it."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import anyio
import pytest

from orbit_net._transports.transactions.storage.hosts import Host, read_hosts, write_hosts
from orbit_net.directory import StaticNodeResolver
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.transactions import TransactionId, TransactionNode, TransactionOperation, move_states
from support.releases import COMMITS, LAST, check_out
from support.timeouts import HANG

FIXTURE = Path(__file__).parent / "data" / "hosts-1.json"
A, B = NodeId("a"), NodeId("b")
ANN = AddressableReference("Account", StringKey("ann"))
OPEN_FOLDER = """
import sys

import anyio

import orbit_net
from orbit_net.directory import StaticNodeResolver
from orbit_net.model import AddressableReference, NodeId, StringKey
from orbit_net.transactions import TransactionNode


async def main():
    async with TransactionNode(NodeId("b"), StaticNodeResolver([]), directory=sys.argv[1]) as node:
        print(orbit_net.__version__, node.state(AddressableReference("Account", StringKey("ann"))))


anyio.run(main)
"""


class Balance:
    def initial(self, actor):
        return 100

    def apply(self, balance, operation):
        return balance - operation.operation_data


def listing(node):
    return StaticNodeResolver([NodeInfo(node, "127.0.0.1", 1, NodeCapabilities(("Account",)))])


async def pay_and_move(root):
    node = TransactionNode(A, listing(A), directory=root / "a")
    node.register("Account", Balance())
    async with node:
        identity = TransactionId.generate(A, log_id=1, number=1)
        await node.participants.prepare(ANN, identity, [TransactionOperation("1", ANN, "pay", 30)])
        await node.participants.commit(ANN, identity)
    await move_states({A: root / "a", B: root / "b"}, listing(B), new=[B])


def test_format_1_of_the_hosts_file_is_read_and_written(tmp_path):
    path = shutil.copy(FIXTURE, tmp_path / ".hosts.json")
    hosts = read_hosts(tmp_path)
    assert hosts == {
        "default:a": Host(frozenset({"Account"})),
        "default:b": Host(frozenset({"Account", "Order"}), 2**64 - 1, "/var/lib/orbit/b"),
    }
    path.unlink()
    write_hosts(tmp_path, hosts)
    assert path.read_bytes() == FIXTURE.read_bytes().strip()


@pytest.mark.slow
def test_last_release_opens_a_folder_with_the_hosts_file_and_keeps_it(tmp_path):
    release = check_out(COMMITS[LAST], tmp_path / "release")
    anyio.run(pay_and_move, tmp_path)
    hosts = read_hosts(tmp_path / "b" / "votes")
    assert hosts["default:b"].log_id
    done = subprocess.run(
        [sys.executable, "-c", OPEN_FOLDER, tmp_path / "b"],
        cwd=release,
        env=os.environ | {"PYTHONPATH": str(release)},
        capture_output=True,
        text=True,
        timeout=HANG,
    )
    assert (done.stdout.split(), done.stderr) == ([LAST, "70"], "")
    assert read_hosts(tmp_path / "b" / "votes") == hosts
