"""Traces of a transfer across three processes and etcd."""

import json
import re
from collections import Counter

import anyio
import pytest
from clusters.json_codec import JsonCodec

from orbit_net.client import Channel
from support.bank_nodes import CONFIG, TellerStub, bank
from support.etcd_server import needs_etcd
from support.spans import recorded
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once, needs_etcd, pytest.mark.release]


async def transfer(nodes, leader, source, target):
    """Move money, as a program does that records its own spans; return them all."""
    async with Channel(nodes.fronts[leader], codec=JsonCodec(), service_config=CONFIG) as channel:
        with recorded() as (tracer, finished):
            with tracer.start_as_current_span("customer"):
                state = await TellerStub(channel).ask("Transfer", ["t1", source, target, 30])
    assert state in ("COMMITTED", "COMMITTING")
    return [{**json.loads(span.to_json()), "node": "customer"} for span in finished()]


def name_of(span):
    """Return its name without what differs from node to node, and from one service of etcd or Orbit to the next."""
    name = re.sub(r"Account-[abc]", "Account", span["name"])
    return re.sub(r"(?<=\.)(etcdserverpb|orbit\.transactions)\..*", r"\1", name)


SENT, ATTEMPT, RECEIVED = (f"{kind}.orbit.transactions" for kind in ("Sent", "Attempt", "Recv"))
PARENTS = {
    "customer": {None},
    "Sent.test.Teller.Transfer": {"customer"},
    "Attempt.test.Teller.Transfer": {"Sent.test.Teller.Transfer"},
    "Recv.test.Teller.Transfer": {"Attempt.test.Teller.Transfer"},
    # the coordinator is placed
    "Propose": {"Recv.test.Teller.Transfer"},
    "Raft.append": {"Propose"},
    "Raft.fsync": {"Propose"},
    "Raft.commit": {"Propose"},
    "Raft.apply": {"Propose"},
    # the source is asked for its balance, by way of the target's node
    "Invoke.Account.balance": {"Recv.test.Teller.Transfer"},
    "Search.Account": {"Invoke.Account.balance"},
    "Reroute.Account.balance": {"Invoke.Account.balance"},
    "Run.Account.balance": {"Invoke.Account.balance"},
    # money is moved
    "Transaction": {"Recv.test.Teller.Transfer"},
    "Participant": {"Transaction"},
    "Participant recovered": {"Transaction"},
    # what both of them ask etcd, and what nodes say to each other until they have a stream for it
    "Sent.etcdserverpb": {"Search.Account", "Invoke.Account.balance", "Recv.test.Teller.Transfer", RECEIVED},
    "Attempt.etcdserverpb": {"Sent.etcdserverpb"},
    SENT: {"Recv.test.Teller.Transfer", RECEIVED},
    ATTEMPT: {SENT},
    RECEIVED: {ATTEMPT},
}
"""What each span of a transfer stands under."""


def check_tree(spans):
    """Every span stands where it should, and all under one root; return how many there are of each name."""
    by_id = {span["context"]["span_id"]: name_of(span) for span in spans}
    assert len(by_id) == len(spans)
    wrong = [
        (span["node"], span["name"], parent)
        for span in spans
        if (parent := by_id.get(span["parent_id"], span["parent_id"])) not in PARENTS[name_of(span)]
    ]
    assert wrong == []
    assert [span["name"] for span in spans if span["parent_id"] is None] == ["customer"]
    return Counter(map(name_of, spans))


async def whole(nodes, own, **expected):
    """Return all spans of a trace, once the last of some names have come."""
    with anyio.fail_after(HANG):
        while True:
            spans = own + nodes.spans(own[0]["context"]["trace_id"])
            names = Counter(map(name_of, spans))
            if all(names[name.replace("_", " ")] >= number for name, number in expected.items()):
                return spans
            await anyio.sleep(0.05)  # other processes: their files are the only way to know


@pytest.mark.parametrize("anyio_backend", ["trio"])  # four processes of their own are enough for one loop each
async def test_transfer_across_three_processes_forms_one_trace(tmp_path, anyio_backend_name):
    """Two actors on two nodes, a coordinator on a third that Raft has placed, a retry and a detour: one tree."""
    async with bank(anyio_backend_name, tmp_path) as (nodes, leader, source, target):
        own = await transfer(nodes, leader, source, target)
        spans = await whole(nodes, own, Participant=2, Transaction=1, **{"Raft.apply": 3})
    names = check_tree(spans)
    expected = {"Transaction": 1, "Participant": 2, "Propose": 1, "Raft.append": 1}
    expected |= dict.fromkeys(("Raft.fsync", "Raft.commit", "Raft.apply"), 3)
    expected |= dict.fromkeys(("Attempt.test.Teller.Transfer", "Recv.test.Teller.Transfer"), 2)
    assert {name: names[name] for name in expected} == expected
    [rerouted] = (span for span in spans if name_of(span) == "Reroute.Account.balance")
    assert (rerouted["node"], rerouted["attributes"]["orbit.target"]) == (target, f"default:{source}")
    where = {(name_of(span), span["node"]) for span in spans}
    assert {("Run.Account.balance", source), ("Participant", source), ("Participant", target)} <= where
    assert {("Transaction", leader), ("Propose", leader)} <= where


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_participant_recovered_after_a_crash_stays_in_the_same_trace(tmp_path, anyio_backend_name):
    async with bank(anyio_backend_name, tmp_path) as (nodes, leader, source, target):
        async with Channel(nodes.fronts[target], codec=JsonCodec()) as channel:
            await TellerStub(channel).ask("Arm", "before the commit")
        own = []

        async def pay():
            own.extend(await transfer(nodes, leader, source, target))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(pay)
            await nodes.end_of(target)
            await nodes.start(target)
        spans = await whole(nodes, own, Participant=1, Participant_recovered=1, Transaction=1)
    check_tree(spans)
    [transaction] = (span for span in spans if span["name"] == "Transaction")
    assert transaction["status"]["status_code"] == "OK"
    [recovered] = (span for span in spans if span["name"] == "Participant recovered")
    assert (recovered["node"], recovered["status"]["status_code"]) == (target, "OK")
    assert [link["context"]["span_id"] for link in recovered["links"]] == [transaction["context"]["span_id"]]
