"""Format 1 of the rows of a Raft group's actors, and of the list of classes in a node's folder."""

import json
import shutil
from decimal import Decimal
from pathlib import Path

import anyio
import pytest

from orbit_net.actors import stored_as
from orbit_net.errors import ConfigurationError
from orbit_net.node import EmbeddedNode
from support.embedded_nodes import peers_named
from support.group_actors import Purse, Wallet, states_of
from support.replicated_nodes import Account

pytestmark = pytest.mark.anyio

DATA = Path(__file__).parent / "data"
ROWS = json.loads((DATA / "group-actors-1.json").read_text("utf-8"))


@stored_as("Wallet")
class Changed(Wallet):
    schema_version = 2
    upgrade_steps = {1: lambda old: old}  # noqa: RUF012


async def test_stored_rows_give_their_states_their_reminder_and_the_outcome_of_a_retry(actor_cluster):
    group = await actor_cluster(group=True)
    await group._engine().store.swap({}, ROWS)
    assert group._engine().voters.of_type("Wallet") == {}  # the row is that of another voter
    await group.restart(Changed)
    retry = "call", "Wallet", "ann", "deposit", '["5"]', "", ["actor-lane/1/client/0", 1 << 20, True, False], "", False
    assert (await group._open_states().group.submit(retry, None, 1)).result == '"5"'
    await anyio.sleep(10)
    assert await states_of(group, Changed) == {"ann": Purse(Decimal(5), ["é"]), 7: Purse(notes=["mail"])}


async def test_stored_list_of_classes_keeps_a_participant_from_starting_empty(tmp_path):
    shutil.copy(DATA / "group-actor-classes-1.json", tmp_path / ".actors.json")
    with pytest.raises(ConfigurationError, match="Wallet would start empty"):
        await EmbeddedNode("a", peers_named("a"), data=tmp_path, participants={"Wallet": Account()}).open()
