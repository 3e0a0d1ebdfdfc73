"""A node of the current code loses its state store, beside peers of an earlier release."""

import shutil
from decimal import Decimal

import pytest
from administration.cluster import Cluster
from chaos import wallet_app

from orbit_net.actors import connect
from support.releases import check_out
from support.tcp_link import tcp_link

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow]

KEYS = range(24)


@pytest.mark.parametrize(("anyio_backend", "directory"), [("asyncio", "raft"), ("trio", "static")])
async def test_peers_of_release_0_3_0_take_over_from_a_node_that_has_lost_its_store(
    tmp_path, postgres_server, directory
):
    async def deposit(wallets):
        return {await client.actor(wallet_app.Wallet, key).deposit(0, Decimal(1)) for key in wallets}

    release, database = check_out("b30e306e", tmp_path / "release"), postgres_server.new_database()
    shutil.copy(wallet_app.__file__, tmp_path)
    async with tcp_link(postgres_server.port) as link:
        with Cluster(tmp_path, directory, application="wallet_app:Wallet", lease=5) as nodes:
            for names, port in (("ab", None), ("c", link.port)):
                url = postgres_server.url(database, port=port)
                nodes.configure(names, "abc", extra=f'[state]\npostgres = "{url}"\ntimeout = 1\n')
            nodes.start("ab", release=release)
            nodes.start("c")
            await nodes.wait_healthy("abc")
            async with connect([nodes.address("a"), nodes.address("b")]) as client:
                assert await deposit(KEYS) == {0}
                await link.refuse()
                await nodes.wait("c", lambda report: report.store.withdrawn_types == ["Wallet"])
                # The node hands its actors over only after it has published the withdrawal in the directory.
                await nodes.wait("c", lambda report: not any(actors.active for actors in report.actors))
                assert (await deposit(KEYS), await deposit(range(100, 124))) == ({1}, {0})
