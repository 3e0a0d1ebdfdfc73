"""``connect()`` clients of this release and of the last one call a group that is upgraded one node at a time."""

import anyio
import pytest

from orbit_net.errors import InvocationFailed
from support.embedded_nodes import peers_named
from support.embedded_processes import group
from support.releases import COMMITS, LAST, check_out

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow, pytest.mark.posix("the nodes stop at SIGTERM")]


@pytest.fixture
def anyio_backend():
    """The test only sends commands to the processes."""
    return "asyncio"


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return check_out(COMMITS[LAST], tmp_path_factory.mktemp("release"))


async def start_clients(nodes, release):
    return [await nodes.start_client("old", release=release), await nodes.start_client("new")]


async def test_concurrent_payments_and_reads_work_between_all_releases_of_client_follower_and_leader(tmp_path, release):
    async with group(tmp_path, peers_named(*"abc")) as nodes:
        old, new = await start_clients(nodes, release)
        await nodes.start(*"abc", release=release, has_wallets=True)
        results = {}

        async def trade(stage):
            """A client that knows only a follower cannot move to the leader, so that follower forwards its calls."""
            for payer in [*results][-2:]:  # keys from before the change
                assert await new.call("repeat", "a", payer) == results[payer], payer
            for names in "a", "b", "abc":
                for client, other, label in (old, new, "old"), (new, old, "new"):
                    payer = f"{stage}, {label} client of {names}"
                    results[payer] = await client.call("trade", names, payer)
                    assert await other.call("repeat", names, payer) == results[payer], payer

        await trade("old nodes")
        await nodes.stop("a")
        await nodes.start("a", has_wallets=True)
        for leader, stage in ("b", "old leader"), ("a", "new leader"):
            await nodes.lead(leader)
            await trade(stage)
        for name in "bc":
            await nodes.stop(name)
            await nodes.start(name, has_wallets=True)
        await trade("new nodes")
    assert [name for name in "abc" if "Traceback" in nodes.log(name)] == []


@pytest.mark.release
@pytest.mark.parametrize("anonymous", [True, False], ids=["anonymous=True", "anonymous=False"])
async def test_group_with_authorize_takes_its_upgrade_step_node_by_node_and_fails_no_call(tmp_path, release, anonymous):
    """Either ``authorize`` checks a token itself, or the clients have got the secret before the first node's turn."""
    program = {"has_wallets": True, "security": {"checks_tokens": anonymous}}
    credentials = "token" if anonymous else "secret"
    async with group(tmp_path, peers_named(*"abc")) as nodes, anyio.create_task_group() as tasks:
        clients = await start_clients(nodes, release)
        await nodes.start(*"abc", release=release, **program)

        async def check_access(name, *, is_upgraded):
            for client in clients:
                await client.call("progress")
                assert await client.call("invoke", name, "read", credentials) == "OK"
                with pytest.raises(InvocationFailed, match="reset is not allowed"):
                    await client.call("invoke", name, "reset", credentials)
                if anonymous:
                    with pytest.raises(InvocationFailed, match="the token is missing"):
                        await client.call("invoke", name, "read")
                else:
                    assert await client.call("invoke", name, "read") == ("UNAUTHENTICATED" if is_upgraded else "OK")

        for number, client in enumerate(clients):
            tasks.start_soon(client.call, "keep_trading", f"client {number}", credentials)
        for name in "abc":
            await nodes.lead(name)
            await check_access(name, is_upgraded=False)
            assert await nodes.stop(name) == [0]
            await nodes.start(name, anonymous=anonymous, **program)
            await check_access(name, is_upgraded=True)
        for client in clients:
            await client.call("stop")
    assert [name for name in "abc" if "Traceback" in nodes.log(name)] == []
