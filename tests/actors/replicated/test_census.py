"""The counts of a group's stored actors, and the pages of failing reminders."""

import json
from random import Random

import anyio
import pytest

from orbit_net._actors.replicated.census import Census
from orbit_net._actors.replicated.rows import RECORD
from orbit_net._actors.state.failing import FailingReminder, failing_reminders
from orbit_net._actors.state.listing import Listed
from orbit_net._actors.state_service import _failing_page
from orbit_net._base.aio.slices import Breaks
from orbit_net._transports.group.entries import LEADERS_ID, encode
from orbit_net._transports.group.state import SystemState


def record(state="", failures=None):
    reminders = {} if failures is None else {"reminders": {"mail": {"failures": failures}}}
    return json.dumps({"format": 1, "state": state, **reminders}, separators=(",", ":"), ensure_ascii=False)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (record(failures=0), []),
        (record(failures=1), []),
        (record(failures=2), [2]),
        (record(failures=10), [10]),
        (record(failures=100), [100]),
        (record({"reminders": {"mail": {"failures": 5}}}), []),
        (record({"failures": 5}, failures=1), []),
        (record(failures=5)[:-1], []),
    ],
)
def test_reminder_is_failing_from_its_second_failure(text, expected):
    assert [each.failures for each in failing_reminders(text)] == expected


def test_page_of_failing_reminders_ends_before_it_exceeds_a_message():
    failing = (FailingReminder("mail", 2, ""),)
    found = [Listed(f"Wallet/{key}", 1, 512 * 1_024, 1, () if key == "b" else failing) for key in "abcd"]
    page = _failing_page(found, "")
    assert ([actor.id for actor in page.actors], page.next_page_token) == (["Wallet/a", "Wallet/c"], "Wallet/c")


@pytest.mark.anyio
@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_census_is_exact_although_entries_are_applied_while_it_counts(has_snapshot, monkeypatch):
    monkeypatch.setattr("orbit_net._actors.replicated.census._STEP", 5)
    monkeypatch.setattr(Breaks, "is_due", lambda self: True)
    random, system, applied = Random(1), SystemState(), []
    census = Census(system)

    def write():
        row = random.choice([f"{RECORD}W%C3%A4llet/{random.randrange(60)}", f"{RECORD}#schema/Wallet", "other/1/row"])
        text = random.choice([None, record("ż" * random.randrange(9)), record(failures=random.randrange(4))])
        system.apply(1, encode(LEADERS_ID, "writes", True, None, {row: text}, None))

    async def keep_writing():
        while True:
            await anyio.sleep(0.0002)
            applied.append(write())
            if has_snapshot and len(applied) == 5:
                snapshot = SystemState()
                snapshot.table = dict(list(system.table.items())[::2])
                system.replace_with(snapshot)

    for _ in range(400):
        write()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(keep_writing)
        await census.counts([])
        assert len(applied) > 5
        await anyio.sleep(0.02)
        tasks.cancel_scope.cancel()
    texts = [text for row, text in system.table.items() if "llet/" in row and "#" not in row]
    counts = await census.counts(["Empty"])
    assert counts.actors == {"Empty": 0, "Wället": len(texts)}
    assert counts.sizes["Wället"] == sum(len(text.encode()) for text in texts)
    assert counts.failing_reminders["Wället"] == sum('"failures":2' in text or '"failures":3' in text for text in texts)
