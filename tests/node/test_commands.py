"""The command line against ``EmbeddedNode``s, and who may use it."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager

import anyio
import pytest

from orbit_net.actors import connect
from orbit_net.client import Channel, ChannelSettings
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.interceptors import BearerAuthentication
from orbit_net.keyspace import Keyspace, KeyspaceServer
from orbit_net.model import NodeId
from orbit_net.net import TlsConfig
from orbit_net.node import EmbeddedNode
from orbit_net.proto.etcdserverpb import AlarmRequest, MemberListRequest, PutRequest, RangeRequest, StatusRequest
from orbit_net.proto.etcdserverpb.services import ClusterStub, KvStub, MaintenanceStub
from orbit_net.proto.orbit.node import (
    ChangeGroupRequest,
    DrainRequest,
    GetReportRequest,
    GroupChange,
    ResolveTransactionRequest,
)
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from orbit_net.raft import KeyValueStore, ReplicatedKeyValue, UserCommand
from orbit_net.security import ClusterSecurity
from orbit_net.status import Status
from orbit_net.transactions import TransactionId, TransactionOperation
from support.certificates import HOSTS, Authority, NodeFiles
from support.command_line import SECRET, CommandLine
from support.embedded_nodes import ANN, TEA, Amount, change, host, member, peers_named, running, secret
from support.settle import until
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

DENIED, ANONYMOUS = (64 + status.value for status in (Status.PERMISSION_DENIED, Status.UNAUTHENTICATED))
LOST = TransactionId.generate(NodeId("c"), log_id=7, number=1)


@pytest.fixture
def plain(capsys, monkeypatch):
    monkeypatch.setenv("ORBIT_NET_SECURITY_SECRETS", SECRET)
    return CommandLine(capsys)


@pytest.fixture(params=["open", "secret"])
def cli(request, plain):
    if request.param == "secret":
        plain.security = secret(SECRET)
        plain.options.append("--as-node=a")
    return plain


async def verify(token):
    return {"token-of-ann": "ann"}.get(token)


def group(peers, root, **options):
    return running(member(name, peers, root, **options) for name in peers)


def follower_of(nodes):
    return next(node.raft.node_id.key for node in nodes if not node.raft.is_leader())


async def vote_for_lost_coordinator(node):
    await node.transactions.participants.prepare(ANN, LOST, [TransactionOperation("1", ANN, "change", -30)])


# --- status and top ------------------------------------------------------------------------------


async def test_status_finds_all_nodes_from_one_and_fails_once_a_voter_is_down(cli, tmp_path):
    peers = peers_named(*"abc")
    async with member("a", peers, tmp_path, security=cli.security) as a:
        async with running(member(name, peers, tmp_path, security=cli.security) for name in "bc"):
            await a.wait_ready()
            output = await cli("status --interval 0 --strict", peers["b"])
            assert f"leader {a.raft.get_leader().key} in term" in output
            assert "TROUBLE" not in output
            assert "NOT CHECKED" not in output
            nodes = await cli.nodes(peers["b"])
            assert sorted(node["role"] for node in nodes.values()) == ["follower", "follower", "leader"]
        status, output = await cli.attempt("status --interval 0", peers["a"])
        assert (status, "2 not responding" in output) == (1, True)


@pytest.mark.parametrize("hosts", [None, {"Account": "a"}])
async def test_status_shows_nodes_without_raft(cli, tmp_path, hosts):
    peers = peers_named("a", "b")
    parts = [EmbeddedNode(name, peers, security=cli.security) for name in peers]
    if hosts:
        parts = [host(name, peers, tmp_path, hosts, security=cli.security) for name in peers]
    async with running(parts):
        await cli("status --interval 0", peers["a"])
        nodes = await cli.nodes(peers["a"])
    assert [(node["serves"], node["in_doubt"]) for node in nodes.values()] == [(True, 0 if hosts else None)] * 2


async def test_report_gives_the_reason_why_a_node_is_not_ready(tmp_path):
    peers = peers_named(*"abc")

    async def reason():
        async with Channel(peers["b"]) as channel:
            return "".join((await OperatorServiceStub(channel).get_report(GetReportRequest())).not_ready)

    async with group({name: peers[name] for name in "ac"}, tmp_path) as [a, _], member("b", peers, tmp_path) as b:
        assert "empty Raft log" in await reason()
        await a.raft.add_node("b", peers["b"], learner=True)
        await until(lambda: b.raft.status().membership.learners)
        assert "is a Raft learner" in await reason()
        await a.raft.remove_node("b")
        await until(lambda: not b.raft.status().membership.learners)
        assert "is not a member" in await reason()
        await a.raft.add_node("b", peers["b"])
        await b.wait_ready()
        assert await reason() == ""


async def test_calls_and_transactions_are_counted_only_after_a_report(tmp_path, monkeypatch):
    peers = peers_named("a")
    async with running([host("a", peers, tmp_path, {"Account": "a"})]) as [node], Channel(peers["a"]) as channel:

        async def committed_after_one_more():
            await change(node, ANN, by=1)
            await until(lambda: not node.transactions.coordinator.under_way)
            report = await OperatorServiceStub(channel).get_report(GetReportRequest())
            return report.transactions.committed, [method.method for method in report.methods]

        assert await committed_after_one_more() == (0, [])
        await committed_after_one_more()
        monkeypatch.setattr("orbit_net._node.traffic._LINGER", 0)
        assert await committed_after_one_more() == (2, ["/orbit.node.OperatorService/GetReport"])
        await until(lambda: "closed" in repr(node._parts.operator._meter._metrics))
        assert (await committed_after_one_more())[0] == 2


async def test_invocations_are_counted_by_actor_type():
    peers = peers_named("a")
    node = EmbeddedNode("a", peers, invoke=lambda request: "1")
    async with node, Channel(peers["a"]) as channel, connect(peers["a"]) as client:
        operator = OperatorServiceStub(channel)
        await operator.get_report(GetReportRequest())
        for key in ("ann", "bob"):
            await client.ref("Account", key).invoke("balance")
        [actors] = (await operator.get_report(GetReportRequest())).actors
    assert (actors.type, actors.invocations) == ("Account", {"value": 2})


@pytest.mark.posix("needs a pseudo-terminal")
async def test_top_shows_the_group_and_opens_a_node(tmp_path):
    from support.terminal import Terminal  # POSIX only

    peers = peers_named("a", "b")
    async with group(peers, tmp_path):
        with Terminal("top", "--plaintext", peers["a"]) as terminal:
            await terminal.shows("2 nodes", "leader", "follower")
            terminal.press("\r")
            await terminal.shows(peers["a"], "counted only while the node is polled")


# --- members and the leader ----------------------------------------------------------------------


async def test_follower_moves_the_leader_and_adds_and_removes_a_node_that_no_other_lists(cli, tmp_path):
    peers = peers_named(*"abcd")
    founders = {name: peers[name] for name in "abc"}
    options = {"security": cli.security}
    if cli.security is not None:  # the new node must pass as a peer, and not as a client
        options["authenticate"] = BearerAuthentication(verify)
    async with group(founders, tmp_path, **options) as nodes, member("d", peers, tmp_path, **options) as d:
        await cli("move-leader", peers[follower_of(nodes)], "b")
        assert nodes[1].raft.is_leader()
        await cli("members add", peers["c"], f"http://{peers['d']}")
        await d.wait_ready()
        assert (await cli.nodes(peers["a"]))["d"]["role"] == "follower"
        status, output = await cli.attempt("members add", peers["c"], f"http://{peers['d']}")
        assert (status, "already a voter" in output) == (64 + Status.FAILED_PRECONDITION.value, True)

        await cli("members remove", peers["d"], "c")
        assert [line.split(", ")[2] for line in (await cli("members list", peers["b"])).splitlines()] == list("abd")
        assert (await cli.nodes(peers["b"])).keys() == set("abd")


async def test_linearizable_member_list_comes_from_the_leader(tmp_path):
    peers = peers_named("a", "b")
    async with group(peers, tmp_path) as nodes, Channel(peers[follower_of(nodes)]) as channel:
        listed = await ClusterStub(channel).member_list(MemberListRequest(linearizable=True))
        [responder] = [member.name for member in listed.members if member.id == listed.header.member_id]
        assert NodeId(responder) == nodes[0].raft.get_leader()


async def test_group_of_replicated_participants_is_operated_without_a_state_machine(cli, tmp_path):
    peers = peers_named("a", "b")
    parts = {"state_machine": None, "participants": {"Account": Amount()}, "security": cli.security}
    async with group(peers, tmp_path, **parts) as [a, b]:
        await change(a, ANN)
        await cli("move-leader", peers["a"], "b")
        assert b.raft.is_leader()
        assert [node["in_doubt"] for node in (await cli.nodes(peers["a"])).values()] == [0, 0]
        assert await cli("tx list --in-doubt", peers["b"]) == ""

        grown = peers | peers_named("c")
        async with member("c", grown, tmp_path, **parts) as c:
            await cli("members add", peers["a"], f"http://{grown['c']}")
            await c.wait_ready()
            await change(c, ANN)
            assert list((await c.transactions.coordinator.snapshot([ANN])).values()) == [40]


async def test_node_of_another_group_is_not_added(plain, tmp_path):
    peers = peers_named("a", "b")
    async with running(member(name, {name: peers[name]}, tmp_path) for name in peers):
        status, output = await plain.attempt("members add", peers["a"], f"http://{peers['b']}")
    assert (status, "log of another cluster" in output) == (64 + Status.FAILED_PRECONDITION.value, True)


# --- keys ----------------------------------------------------------------------------------------


async def test_kv_reads_and_writes_the_values_of_the_program_on_a_follower(cli, tmp_path):
    peers = peers_named("a", "b")
    async with group(peers, tmp_path, security=cli.security) as nodes:
        target, values = peers[follower_of(nodes)], ReplicatedKeyValue(nodes[0].raft)
        await cli("kv put", target, "show/price", '\ufeff{"stalls": 30}\r\n')
        assert await values.get("show/price") == {"stalls": 30}
        for key, value in {"show/name": "Médée", "show/end": None, "shows": 1}.items():
            await values.put(key, value)

        assert await cli("kv get", target, "show/name") == 'show/name\n"Médée"\n'
        assert await cli("kv get", target, "missing") == ""
        assert await cli("kv get --prefix --print-value-only", target, "show/") == 'null\n"Médée"\n{"stalls": 30}\n'
        assert await cli("kv get --prefix --order descend --limit 1 --keys-only", target, "show/") == "show/price\n\n"
        assert await cli("kv get --prefix --count-only", target, "") == "4\n"
        assert await cli("kv get --from-key --count-only --serializable", target, "show/p") == "2\n"

        assert await cli("kv del --prev-kv", target, "show/end") == "1\nshow/end\nnull\n"
        assert await cli("kv del", target, "show/end") == "0\n"
        assert await cli("kv del --prefix", target, "show/") == "2\n"
        assert [await values.get(key) for key in ("show/name", "shows")] == [None, 1]


async def test_member_responds_to_the_health_check_of_etcdctl(tmp_path):
    peers = peers_named("a")
    async with group(peers, tmp_path), Channel(peers["a"]) as channel:
        stub = MaintenanceStub(channel)
        assert (await stub.alarm(AlarmRequest())).alarms == []
        assert (await stub.status(StatusRequest())).db_size > 1


async def test_command_takes_the_size_of_its_text_in_utf_8(tmp_path):
    async with group(peers_named("a"), tmp_path) as [node]:
        values, text = ReplicatedKeyValue(node.raft), "ж" * 400_000 + "\ud800"
        await values.put("plain", text)
        await node.raft.propose(UserCommand({"Put": {"key": "keyed", "value": text}}), idempotency_key="once")
        assert [await values.get("plain"), await values.get("keyed")] == [text, text]


async def test_kv_refuses_what_the_store_cannot_do_and_changes_nothing(plain, tmp_path, monkeypatch):
    monkeypatch.setattr("orbit_net._node.key_value_service._MAX_KEYS", 1)
    peers, store = peers_named("a"), KeyValueStore()
    refusals = {
        ("kv put", "k1", "hello"): "double quotes",
        ("kv put", "k1", '{\n"a": 1,\n}'): "line ",
        ("kv put", "k1", '"caf\udce9"'): "not UTF-8 at byte 4",
        ("kv put", "k1", "NaN"): "holds JSON",
        ("kv put", "", "2"): "key is not provided",
        ("kv put --lease 1f", "k1", "2"): "cannot apply lease",
        ("kv put --prev-kv", "k1", "2"): "cannot apply prev_kv",
        ("kv get --rev 1", "k1"): "cannot apply revision",
        ("kv get --prefix", "k"): "2 keys exceed the limit",
        ("kv del --prefix", "k"): "2 keys exceed the limit",
    }
    async with group(peers, tmp_path, state_machine=store) as [node], Channel(peers["a"]) as channel:
        for key in ("k1", "k2"):
            await ReplicatedKeyValue(node.raft).put(key, 1)
        for (command, *words), reason in refusals.items():
            status, output = await plain.attempt(command, peers["a"], *words)
            assert (status > 64, reason in output) == (True, True), output
        with pytest.raises(RpcError, match="no UTF-8"):
            await KvStub(channel).put(PutRequest(key=b"\xff", value=b"1"))
        assert dict(store.values) == {"k1": 1, "k2": 1}


async def test_keyspace_server_replaces_the_nodes_own_etcd_services(plain, tmp_path):
    peers, keyspace = peers_named("a"), Keyspace()
    node = member("a", peers, tmp_path, state_machine=keyspace)
    etcd = KeyspaceServer(node.raft, keyspace, addresses={NodeId("a"): peers["a"]})
    for service in etcd.services:
        node.server.add_service(service)
    with pytest.raises(ConfigurationError, match="two services handle"):
        node.server.add_service(etcd.services[-1])
    async with running([node]), etcd:
        await plain("kv put", peers["a"], "colour", "green")
        await plain("snapshot save", peers["a"], str(tmp_path / "keys"))
        assert ", a, " in await plain("members list", peers["a"])


# --- transactions --------------------------------------------------------------------------------


@pytest.mark.parametrize(("decision", "balance"), [("--commit", 70), ("--abort", 100)])
async def test_tx_shows_and_resolves_a_transaction_of_a_lost_coordinator(cli, tmp_path, decision, balance):
    peers = peers_named("a", "b")
    async with running(host(name, peers, tmp_path, {"Account": "b"}, security=cli.security) for name in peers) as [
        _,
        b,
    ]:
        await vote_for_lost_coordinator(b)
        assert await cli("tx list --json", peers["a"]) == "[]\n"
        [row] = json.loads(await cli("tx list --in-doubt --json", peers["b"]))
        assert (row["transaction_id"], row["coordinator"], row["actors"]) == (LOST.id, "c", ["Account/ann"])
        assert "coordinated by c" in await cli("tx show", peers["b"], LOST.id[:6])
        assert json.loads(await cli("tx outcome --json", peers["b"], LOST.id)) == {"a": "unknown", "b": "prepared"}
        assert (await cli.nodes(peers["a"]))["b"]["in_doubt"] == 1

        await cli("tx resolve", peers["b"], LOST.id, decision)
        assert (b.transactions.state(ANN), await cli("tx list", peers["b"])) == (balance, "")


async def test_tx_resolve_is_refused_while_the_coordinator_is_deciding(plain, tmp_path):
    class Slow(Amount):
        def apply(self, amount, operation):
            gate.wait(HANG)
            return amount

    async def run_slow_host():
        async with EmbeddedNode("b", peers, data=tmp_path / "b", hosts=hosts, participants={"Stock": Slow()}):
            is_listening.set()
            await until(has_ended.is_set)

    peers, hosts = peers_named("a", "b"), {"Account": "a", "Stock": "b"}
    gate, is_listening, has_ended = threading.Event(), threading.Event(), threading.Event()
    with ThreadPoolExecutor(1) as thread, ExitStack() as cleanup:
        cleanup.callback(has_ended.set)
        cleanup.callback(gate.set)
        thread.submit(anyio.run, run_slow_host)
        await until(is_listening.is_set)
        async with running([host("a", peers, tmp_path, hosts)]) as [a], anyio.create_task_group() as tasks:
            tasks.start_soon(change, a, ANN, TEA)
            await until(lambda: a.transactions.service.in_doubt_transactions)
            [identity] = a.transactions.service.in_doubt_transactions
            status, output = await plain.attempt("tx resolve --abort", peers["a"], identity.id)
            gate.set()
    assert (status, "coordinator" in output) == (64 + Status.FAILED_PRECONDITION.value, True)


# --- commands that cannot apply ------------------------------------------------------------------


async def test_command_that_cannot_apply_says_what_it_needs(plain, tmp_path):
    peers = peers_named("bare", "keys", "other")
    own = {name: {name: address} for name, address in peers.items()}
    nodes = [
        EmbeddedNode("bare", own["bare"]),
        member("keys", own["keys"], tmp_path),
        member("other", own["other"], tmp_path, state_machine=Keyspace()),
    ]
    refusals = {
        ("members list", "bare"): "member of a Raft group",
        ("members add", "bare", f"http://{peers['keys']}"): "member of a Raft group",
        ("members remove", "bare", "bare"): "member of a Raft group",
        ("move-leader", "bare", "bare"): "member of a Raft group",
        ("tx list", "bare"): "runs no transactions",
        ("kv get", "other", "k"): "state_machine is a KeyValueStore",
        ("kv watch", "keys", "k"): "txn and watch need the key space",
        ("snapshot save", "keys", str(tmp_path / "saved")): "needs the key space",
        ("members homes", "keys"): "needs an OrbitNode",
    }
    async with running(nodes), Channel(peers["bare"]) as channel:
        for (command, name, *words), reason in refusals.items():
            status, output = await plain.attempt(command, peers[name], *words)
            assert (status != 0, reason in output) == (True, True), output
        with pytest.raises(RpcError, match="SIGTERM"):
            await OperatorServiceStub(channel).drain(DrainRequest())


# --- access --------------------------------------------------------------------------------------


@asynccontextmanager
async def guarded(root, security_of, **options):
    """Yield the peers and the leader of a group whose host b has a transaction in doubt."""
    peers, parts = peers_named("a", "b"), {"participants": {"Account": Amount()}, "hosts": {"Account": "b"}}
    nodes = [member(name, peers, root, security=security_of(name), **parts, **options) for name in peers]
    async with running(nodes) as [a, b]:
        await a.raft.transfer_leadership("a")
        await ReplicatedKeyValue(a.raft).put("pin", 1234)
        await vote_for_lost_coordinator(b)
        yield peers, a, b


async def statuses_of_all(cli, peers, a, b):
    """Return the exit statuses of the commands that only show, and of those for operators, which must have failed."""
    shows = {(await cli.attempt(command, peers["b"]))[0] for command in ("tx list", "members list")}
    assert (await cli.attempt("status --interval 0", peers["b"]))[0] == (shows != {0})
    restricted = {(await cli.attempt("tx resolve --abort", peers["b"], LOST.id))[0]}
    for target in peers.values():
        for command, *words in [
            ("kv get", "pin"),
            ("kv put", "pin", "0"),
            ("kv del", "pin"),
            ("move-leader", "b"),
            ("members add", f"http://{peers['b']}"),
            ("members remove", "b"),
        ]:
            status, output = await cli.attempt(command, target, *words)
            assert "1234\n" not in output
            restricted.add(status)
    assert (a.raft.is_leader(), len(a.raft.get_cluster_nodes())) == (True, 2)
    assert await ReplicatedKeyValue(a.raft).get("pin") == 1234
    assert list(b.transactions.service.in_doubt_transactions) == [LOST]
    return shows, restricted


@pytest.mark.parametrize(
    ("security", "options", "credentials", "expected"),
    [
        (secret(SECRET), {}, [], ({ANONYMOUS}, {ANONYMOUS})),
        (secret("the secret of another cluster"), {}, ["--as-node=a"], ({1}, {1})),
        (secret(SECRET), {}, ["--as-node=stranger"], ({DENIED}, {DENIED})),
        (secret(SECRET, authorize=lambda call: None), {"anonymous": True}, [], ({ANONYMOUS}, {ANONYMOUS})),
        (secret(SECRET, authorize=lambda call: "closed"), {"anonymous": False}, ["--as-node=a"], ({DENIED}, {DENIED})),
        (secret(SECRET), {"authenticate": BearerAuthentication(verify)}, [], ({ANONYMOUS}, {ANONYMOUS})),
        (
            secret(SECRET),
            {"authenticate": BearerAuthentication(verify)},
            ["-H", "authorization: Bearer token-of-ann"],
            ({ANONYMOUS}, {ANONYMOUS}),
        ),
    ],
    ids=["anonymous", "wrong secret", "no member", "authorized client", "unauthorized member", "no token", "token"],
)
async def test_only_an_operator_changes_or_reads_anything(plain, tmp_path, security, options, credentials, expected):
    plain.options += credentials
    async with guarded(tmp_path, lambda name: security, **options) as cluster:
        assert await statuses_of_all(plain, *cluster) == expected


async def test_certificate_of_a_node_operates_and_that_of_a_client_does_not(plain, tmp_path):
    authority = Authority()
    files = {
        name: NodeFiles(tmp_path, f"tls-{name}", authority, hosts=[*HOSTS, name]).config()
        for name in ("a", "b", "client")
    }

    def presenting(tls):
        return [f"--cacert={tls.ca}", f"--cert={tls.certificate}", f"--key={tls.private_key}"]

    async with guarded(tmp_path, lambda name: ClusterSecurity(tls=files[name])) as (peers, a, b):
        plain.options = presenting(files["client"])
        assert await statuses_of_all(plain, peers, a, b) == ({DENIED}, {DENIED})
        plain.options = presenting(files["a"])
        assert await plain("kv get", peers["b"], "pin") == "pin\n1234\n"
        assert f"https://{peers['a']}" in await plain("members list", peers["b"])
        await plain("move-leader", peers["b"], "b")
        await plain("members remove", peers["a"], "a")
        assert b.raft.get_cluster_nodes() == [NodeId("b")]


@pytest.mark.parametrize("options", [{}, {"authenticate": BearerAuthentication(verify)}], ids=["no rule", "tokens"])
async def test_local_client_is_no_operator_of_a_node_that_has_only_tls(plain, tmp_path, options):
    peers, files = peers_named("a"), NodeFiles(tmp_path, "tls", Authority()).config()
    security = ClusterSecurity(tls=TlsConfig(certificate=files.certificate, private_key=files.private_key))
    plain.options = [f"--cacert={files.ca}", "-H", "authorization: Bearer token-of-ann"]
    async with running([member("a", peers, tmp_path, security=security, **options)]):
        for command, *words in [("kv get", "pin"), ("members list",), ("backup", str(tmp_path / "saved"))]:
            assert (await plain.attempt(command, peers["a"], *words))[0] == ANONYMOUS


async def test_trust_loopback_admits_a_local_operator_without_credentials(plain, tmp_path):
    async with guarded(tmp_path, lambda name: secret(trust_loopback=True)) as (peers, _, b):
        await plain("status --interval 0", peers["b"])
        assert await plain("kv get", peers["b"], "pin") == "pin\n1234\n"
        assert "no answer" not in await plain("tx outcome", peers["b"], LOST.id)
        await plain("move-leader", peers["b"], "b")
        assert b.raft.is_leader()


async def test_removed_node_is_no_operator_although_peers_lists_it(tmp_path):
    peers, security = peers_named(*"abc"), secret()
    settings = security.introduced(NodeId("c"), ChannelSettings())
    async with group(peers, tmp_path, security=security) as [a, *_], Channel(peers["a"], settings=settings) as channel:
        await KvStub(channel).range(RangeRequest(key=b"k"))
        await a.raft.remove_node("c")
        operator = OperatorServiceStub(channel)
        for method, request in [
            (KvStub(channel).range, RangeRequest(key=b"k")),
            (operator.resolve_transaction, ResolveTransactionRequest()),
            (operator.change_group, ChangeGroupRequest(change=GroupChange.REMOVE, node="default:b", timeout=1)),
        ]:
            with pytest.raises(RpcError) as raised:
                await method(request)
            assert raised.value.status is Status.PERMISSION_DENIED
