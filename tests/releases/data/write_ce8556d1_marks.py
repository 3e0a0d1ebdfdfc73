"""Write data-ce8556d1-marks.tar.gz: the formats that are new in release 0.9.0. Run it with that release.

python write_ce8556d1_marks.py FOLDER && tar -czf data-ce8556d1-marks.tar.gz -C FOLDER .
"""

import sys
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from unittest import mock

import anyio
from orbit_net._cluster.transactions.placement.custody import OfflineVoteLog

import orbit_net
from orbit_net import raft
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import StorageError
from orbit_net.model import AddressableReference, Int64Key, NodeCapabilities, NodeId, NodeInfo, NoKey, StringKey
from orbit_net.server import Server
from orbit_net.transactions import TransactionId, TransactionNode, TransactionOperation, move_states

A, B, C = map(NodeId, "abc")
ACCOUNTS = [AddressableReference("Account", StringKey(f"customer-{number}")) for number in range(20)]


class Balance:
    def initial(self, actor):
        return 100

    def apply(self, state, operation):
        return state + operation.operation_data


def listing(*nodes):
    return StaticNodeResolver(NodeInfo(node, "127.0.0.1", 1, NodeCapabilities(("Account",))) for node in nodes)


async def write_states(folder, resolver, identity):
    """Commit a transaction on node a, which adds its number to each account."""
    node = TransactionNode(A, resolver, directory=folder)
    node.register("Account", Balance())
    async with node:
        for number, account in enumerate(ACCOUNTS):
            await node.participants.prepare(account, identity, [TransactionOperation("1", account, "add", number)])
            await node.participants.commit(account, identity)


async def write_interrupted_move(folder):
    """Interrupt a move from a to a and b, once b has its copies and while a still has the originals."""
    await write_states(folder / "a", listing(A), TransactionId.generate(C, log_id=1, number=1))
    copy_to = OfflineVoteLog.copy_to

    def copy_and_fail(*arguments):
        copy_to(*arguments)
        raise StorageError("interrupted")

    with mock.patch.object(OfflineVoteLog, "copy_to", copy_and_fail), suppress(StorageError):
        await move_states({A: folder / "a", B: folder / "b"}, listing(A, B), new=[B])


def write_names(path):
    identity = TransactionId("00112233-4455-4677-8899-aabbccddeeff", C, 1_700_000_000_000, log_id=2**64 - 1, number=9)
    keys = StringKey("o'h/=%é"), Int64Key(-7), NoKey()
    path.write_text("".join(identity.to_name(AddressableReference("Account", key)) + "\n" for key in keys))


async def write_hints(folder, commands):
    """Let b join the founder a. With enough commands, only its snapshot has the founder's address."""
    config = raft.RaftConfig(snapshot_threshold=10)
    async with AsyncExitStack() as stack:
        a = await stack.enter_async_context(raft.RaftConsensus(A, [A], config, storage=raft.MemoryStorage()))
        b = await stack.enter_async_context(raft.RaftConsensus(B, [], config, storage=raft.DurableStorage(folder)))
        server = await stack.enter_async_context(Server([raft.RaftService(b)]))
        [address] = await server.listen("127.0.0.1:0")
        await a.start(raft.GrpcRaftTransport(A, {A: "127.0.0.1:1"}))
        await b.start(raft.GrpcRaftTransport(B, {}))
        await a.wait_leader()
        await a.add_node(B, address)
        for number in range(commands):
            await a.propose(raft.UserCommand(number))
        await anyio.sleep(1)


async def main(folder):
    assert orbit_net.__version__ == "0.9.0"
    await write_interrupted_move(folder / "moving")
    # A manual transaction, sent to a although the resolver places some of the accounts on b.
    await write_states(folder / "pinned" / "a", listing(A, B), TransactionId.generate(C))
    write_names(folder / "names.txt")
    await write_hints(folder / "hints" / "log", 1)
    await write_hints(folder / "hints" / "snapshot", 30)


anyio.run(main, Path(sys.argv[1]).resolve())
