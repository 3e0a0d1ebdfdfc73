"""What happens in the demo, step by step: each is announced before, and told with its numbers after."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from pathlib import Path

import anyio

from .customers import CARTS, Customers
from .expectation import expect, expected
from .narrator import Narrator
from .nodes import LOOPS, Nodes
from .shop import INITIAL


class Story:
    """Three nodes run a shop, and lose their leader; ``picture`` is where the live view of that moment is kept."""

    def __init__(self, nodes: Nodes, customers: Customers, narrator: Narrator, picture: Path | None = None) -> None:
        self._nodes = nodes
        self._customers = customers
        self._narrator = narrator
        self._picture = picture

    async def tell(self) -> None:
        """Tell it. Raises :class:`Surprise`."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._customers.run)
            await self._open_carts()
            await self._move_money()
            for _ in range(2):
                tasks.start_soon(self._customers.pay)
            killed = await self._kill_leader()
            await self._bring_back(killed)
            await self._restart_all()
            self._customers.end()
        await self._count()

    async def _open_carts(self) -> None:
        customers = self._customers
        await self._narrator.announce(
            "Use them",
            f"{CARTS} customers fill {CARTS} shopping carts, and go on with that until the end. A cart is an object "
            "whose state the cluster stores (a durable actor). It lives on one node, and can be called from anywhere.",
        )
        with expected("an answer from each cart"):
            while len(customers.hosts) < CARTS:
                await anyio.sleep(0.05)
        self._narrator.note(f"the nodes have shared the carts: {_spread(customers.hosts.values())}")
        await self._narrator.show_nodes()

    async def _move_money(self) -> None:
        customers = self._customers
        hosts = {name: host for name, (_, host) in (await customers.accounts()).items()}
        giver = "ann"
        taker = next((name for name, host in hosts.items() if host != hosts[giver]), "ben")
        await self._narrator.announce(
            "Move money",
            f"Ann pays {taker.title()} 30. Their accounts are actors too, on the nodes {hosts[giver]} and "
            f"{hosts[taker]}, and both have to change, or neither (a transaction). Then she tries to pay "
            "1,000, which she does not have.",
        )
        refusal = await customers.transfer(giver, taker, 30)
        expect(not refusal, f"a payment, and not: {refusal}")
        refusal = await customers.transfer(giver, taker, 1_000)
        expect("insufficient funds" in refusal, f"a refusal for want of money, and not: {refusal or 'a payment'}")
        accounts = await customers.accounts()
        found = [accounts[name][0] for name in (giver, taker)]
        expect(found == [INITIAL - 30, INITIAL + 30], f"70 and 130 on the accounts, and not {found}")
        self._narrator.note(
            f"Ann has 70 now, {taker.title()} 130; the second payment was refused, and has changed nothing"
        )

    async def _kill_leader(self) -> str:
        """Kill the leader, and return its name when others do all of its work."""
        customers, nodes, narrator = self._customers, self._nodes, self._narrator
        leader = await nodes.leader()
        await narrator.announce(
            "Kill the leader",
            f"Node {leader} ends in the middle of its work, as by a power cut. The other two have to notice, and to "
            "elect a new leader. When it has been silent for 5 seconds, they take over its carts; until then, the "
            "customers of these wait.",
        )
        orphans = {cart for cart, host in customers.hosts.items() if host == leader}
        nodes.kill(leader)
        began = anyio.current_time()
        successor = await nodes.leader(other_than=leader)
        narrator.note(f"{successor} leads after {anyio.current_time() - began:.1f} s")
        await narrator.show_nodes(amid=True)
        with expected(f"the carts of {leader} to live elsewhere"):
            while any(customers.hosts[cart] == leader for cart in orphans):
                if self._picture is not None and anyio.current_time() > began + 2.5:
                    narrator.draw(self._picture)
                    self._picture = None
                await anyio.sleep(0.05)
        seconds = anyio.current_time() - began
        self._expect_answers()
        narrator.note(
            f"its {len(orphans)} carts live elsewhere after {seconds:.1f} s, with all that was in them; calls lost: 0"
        )
        return leader

    async def _bring_back(self, name: str) -> None:
        nodes = self._nodes
        await self._narrator.announce(
            "Bring it back",
            f"Node {name} is started again, by the same command. It reads what it knew from its disk, and gets what "
            "it has missed from the others.",
        )
        began = anyio.current_time()
        nodes.start(name)
        await nodes.wait_ready(name)
        with expected(f"node {name} to have what the others have"):
            while (leading := await nodes.report(await nodes.leader())) is None:
                await anyio.sleep(0.05)
            while (own := await nodes.report(name)) is None or own.applied_index < leading.commit_index:
                await anyio.sleep(0.05)
        self._narrator.note(f"it works again after {anyio.current_time() - began:.1f} s, and lacks nothing")

    async def _restart_all(self) -> None:
        customers, nodes = self._customers, self._nodes
        await self._narrator.announce(
            "Restart all of them, one after the other",
            "That is how a new version is installed. A node that is told to leave hands its carts to the others, "
            "finishes what it has begun, and ends. No customer is to notice.",
        )
        before, customers.longest = customers.answered, 0.0
        for name in LOOPS:
            began = anyio.current_time()
            await nodes.leave(name)
            left = anyio.current_time() - began
            nodes.start(name)
            await nodes.wait_ready(name)
            self._narrator.note(
                f"{name} has left in {left:.1f} s, and is back after {anyio.current_time() - began:.1f} s"
            )
        self._expect_answers()
        self._narrator.note(
            f"calls meanwhile: {customers.answered - before:,}, lost: 0, the slowest took {customers.longest:.1f} s"
        )

    async def _count(self) -> None:
        customers = self._customers
        await self._narrator.announce(
            "Count",
            "What the nodes have written down has to be what the customers were told: nothing lost, nothing twice.",
        )
        items = await customers.items()
        self._expect_answers()
        expect(items == customers.answered, f"{customers.answered:,} things in the carts, and not {items:,}")
        self._narrator.note(f"calls made: {customers.answered:,}, things in the carts: {items:,}; lost: 0, twice: 0")
        balances = {name: money for name, (money, _) in (await customers.accounts()).items()}
        expect(balances == customers.balances, f"the balances {customers.balances}, and not {balances}")
        self._narrator.note(
            f"money on all accounts: {sum(balances.values()):,}, as at the beginning, after {customers.paid:,} "
            f"payments and {customers.refused:,} refusals; each balance is what its customer expects"
        )

    def _expect_answers(self) -> None:
        lost = self._customers.lost
        expect(not lost, f"an answer to each call, and not, {len(lost)} times: {lost[0] if lost else ''}")


def _spread(hosts: Collection[str]) -> str:
    """Say how many there are on each node."""
    return ", ".join(f"{count} on {name}" for name, count in sorted(Counter(hosts).items()))
