"""Actor nodes with leases from a fake etcd, in virtual time, with counters of invariant violations."""

from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from unittest.mock import patch

import anyio

from orbit_net._orbit_node.etcd import membership, ownership
from orbit_net.actors import ActorNode, LinkSettings, current_invocation
from orbit_net.client import BackoffPolicy
from orbit_net.directory import EtcdNodeResolver, EtcdSettings
from orbit_net.errors import OrbitError
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.server import Server
from orbit_net.testing import MemoryNetwork, virtual_time
from support.breakable_link import BreakableLink
from support.etcd_double import EtcdDouble

LEASE = 10
LINK = LinkSettings(backoff=BackoffPolicy(initial=0.05, maximum=1.0))


class Shelf:
    """External storage for the actors' state, which records their writes."""

    def __init__(self):
        self.books = {}
        self.writing = {}
        self.overlaps = 0
        self.turns = 0
        self.pace = 0.25
        self.lives = {}
        """The history of each book's activations: fences, hook names and results."""

    @contextmanager
    def turn(self, reference):
        """Count a turn, and whether another activation of the actor has one at the same time."""
        self.turns += 1
        self.overlaps += self.writing.get(reference, 0) > 0
        self.writing[reference] = self.writing.get(reference, 0) + 1
        try:
            yield
        finally:
            self.writing[reference] -= 1


def book_on(shelf):
    """Return an actor class that reads its state when it is activated, and writes it whole in each turn."""

    class Book:
        def __init__(self, reference):
            self.reference = reference

        async def on_activate(self):
            self.pages = list(shelf.books.get(self.reference, ()))
            shelf.lives.setdefault(self.reference, []).append(current_invocation().fence)

        async def on_deactivate(self):
            shelf.lives[self.reference].append("closed")

        async def write(self, page):
            with shelf.turn(self.reference):
                await anyio.sleep(shelf.pace)
                self.pages.append(page)
                shelf.books[self.reference] = tuple(self.pages)
            return len(self.pages)

        async def read(self):
            return len(self.pages)

        async def study(self, seconds):
            """Run a long turn, then report whether the activation is still valid."""
            try:
                await anyio.sleep(seconds)
            except anyio.get_cancelled_exc_class():
                shelf.lives[self.reference].append("cut")
                raise
            shelf.lives[self.reference].append("lost" if current_invocation().lost else "done")

    return Book


class Writers:
    """Tasks that write pages through a node until stopped. ``kept`` has the acknowledged pages."""

    def __init__(self, shelf):
        self.shelf = shelf
        self.kept = {}
        self.over = False
        self.errors = []

    async def write(self, node, key, name):
        """Write one page after the other into one book."""
        ref = node.ref("Book", key)
        number = 0
        while not self.over:
            number += 1
            page = f"{name}-{number}"
            try:
                await ref.invoke("write", page)
            except OrbitError as error:
                self.errors.append(error)
                await anyio.sleep(0.1)
            else:
                self.kept.setdefault(ref.reference, []).append(page)

    @property
    def lost(self):
        """The pages that were acknowledged and are not in their books."""
        return sorted(page for book, pages in self.kept.items() for page in {*pages} - {*self.shelf.books[book]})


class Members:
    """``nodes`` by name, each with a ``cable`` of its own to the one ``etcd``; ``wires`` join the nodes."""

    def __init__(self, etcd, wires):
        self.etcd = etcd
        self.wires = wires
        self.nodes = {}
        self.cables = {}
        self.step = 0.0
        """By how many seconds the clock on the wall is ahead of the event loop's."""

    def time(self):
        """Return the time of day."""
        return anyio.current_time() + self.step

    @asynccontextmanager
    async def member(self, name, actor, *, lease=LEASE, types=None, port=1, link=LINK, **options):
        """Run a node that hosts the class, or a client-only node if its name starts with c."""
        cable = self.cables[name] = BreakableLink(self.wires.connect)
        settings = EtcdSettings(lease=lease)
        async with EtcdNodeResolver(["etcd:1"], settings=settings, connector=cable.connect) as directory:
            node = ActorNode(NodeId(name), directory, settings=link, connector=self.wires.connect, **options)
            node.register(actor, name="Book")
            async with node, Server([node.service]) as server:
                self.wires.serve(f"{name}:{port}", server.serve_stream)
                hosts = NodeCapabilities(() if name[0] == "c" else ("Book",))
                await directory.join(NodeInfo(node.node_id, name, port, hosts))
                self.nodes[name] = node
                yield node


@asynccontextmanager
async def leased(actor, leases, **options):
    """Yield :class:`Members` on virtual time, with a node for each name in ``leases``, which has its seconds."""
    async with virtual_time(), anyio.create_task_group() as tasks, EtcdDouble() as etcd, AsyncExitStack() as stack:
        wires = MemoryNetwork(tasks)
        wires.serve("etcd:1", etcd.serve_stream)
        members = Members(etcd, wires)
        for module in (membership, ownership):
            stack.enter_context(patch.object(module, "time", members))
        for name, lease in leases.items():
            await stack.enter_async_context(members.member(name, actor, lease=lease, **options))
        yield members
        await wires.close()
