"""A user's program with durable wallets, by ``orbit-net serve``: it survives the loss of all its processes."""

import subprocess
import sys

import pytest

from support.etcd_server import free_ports
from support.timeouts import HANG

pytestmark = [pytest.mark.release, pytest.mark.once]

BANK = """
import sys
from dataclasses import dataclass
from decimal import Decimal

import anyio

from orbit_net import sync
from orbit_net.actors import Actor, connect, transactional
from orbit_net.errors import InvocationFailed


@dataclass
class Purse:
    balance: Decimal = Decimal(0)


class Wallet(Actor[Purse]):
    async def deposit(self, amount: Decimal) -> Decimal:
        self.state.balance += amount
        return self.state.balance

    @transactional
    async def pay(self, to: str, amount: Decimal) -> None:
        if amount > self.state.balance:
            raise InvocationFailed("insufficient funds")
        self.state.balance -= amount
        await self.actor(Wallet, to).deposit(amount)


async def lifespan():
    yield Wallet


async def main():
    async with connect(sys.argv[1]) as cluster:
        await cluster.actor(Wallet, "ann").deposit(Decimal("7.50"))
        await cluster.actor(Wallet, "ann").pay("bob", Decimal(5))


if __name__ == "__main__":
    anyio.run(main)
    cluster = sync.connect(sys.argv[1])
    print([cluster.actor(Wallet, name).deposit(Decimal(0)) for name in ("ann", "bob")])
"""


@pytest.mark.parametrize(("names", "store", "loop"), [("a", "sqlite", "trio"), ("abc", "keyspace", "asyncio")])
def test_wallets_keep_their_balances_after_all_nodes_are_killed(tmp_path, names, store, loop):
    at = {name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)}
    shared = "" if store == "sqlite" else "[peers]\n" + "".join(f'{name} = "{at[name]}"\n' for name in names)
    if store == "keyspace":
        shared += '[directory]\nkind = "raft"\nlease = 3\n[raft]\nelection_timeout = [0.5, 1.0]\n'
    (tmp_path / "bank.py").write_text(BANK, "utf-8")
    for name in names:
        (tmp_path / f"{name}.toml").write_text(f'[node]\nname = "{name}"\ndata = "{name}"\n{shared}', "utf-8")

    for application, balances in (("Wallet", ("2.50", "5")), ("lifespan", ("5.00", "10"))):
        serve = [sys.executable, "-m", "orbit_net.cli", "serve", f"bank:{application}", f"--loop={loop}"]
        nodes = [
            subprocess.Popen([*serve, f"--config={name}.toml", f"--listen={at[name]}"], cwd=tmp_path) for name in at
        ]
        try:
            client = [sys.executable, "bank.py", ",".join(at.values())]
            done = subprocess.run(client, cwd=tmp_path, stdout=subprocess.PIPE, text=True, timeout=HANG, check=True)
        finally:
            for node in nodes:
                node.kill()
                node.wait()
        assert done.stdout == "[Decimal('{}'), Decimal('{}')]\n".format(*balances)
