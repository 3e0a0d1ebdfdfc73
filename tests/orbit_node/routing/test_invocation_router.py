"""The lookups of the invocation router."""

import anyio
import pytest

from orbit_net._orbit_node.routing.invocation_router import OwnerSearch
from support.cluster import cluster, owned_by
from support.event_recorder import Witness
from support.settle import until

pytestmark = pytest.mark.anyio


async def test_node_survives_an_observed_lookup_whose_only_caller_has_gone(monkeypatch):
    abandoned = []
    with Witness():
        async with cluster("n1") as ([node], _):
            actor = node.ref("Ledger", *owned_by(node))
            with monkeypatch.context() as patch:
                patch.setattr(node._router, "may_activate", lambda reference: False)
                patch.setattr(OwnerSearch, "add", lambda *entry: abandoned.append(entry))
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(actor.invoke, "add", 1, "gone")
                    await until(lambda: abandoned and not node._router.unresolved)
                    tasks.cancel_scope.cancel()
            assert await actor.invoke("add", 2, "after") == 2
