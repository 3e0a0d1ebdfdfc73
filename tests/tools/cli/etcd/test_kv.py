"""``kv``, ``members``, ``move-leader`` and ``snapshot`` against our own cluster and a real etcd, beside etcdctl."""

import io
import json
import os
import re
import subprocess
import sys

import pytest
from anyio.from_thread import start_blocking_portal

from orbit_net._tools.cli.etcd.kv import read_txn
from orbit_net._tools.cli.failure import CommandError
from orbit_net.cli import main
from support.etcd_server import BINARY, etcd
from support.etcdctl import etcdctl, needs_etcdctl
from support.keyspace_members import members

ETCD = pytest.mark.skipif(BINARY is None, reason="no etcd here: install it with 'apt-get install etcd-server'")


def clusters(count):
    """Run a test with a cluster of ours, and with one of etcd."""
    kinds = [
        pytest.param((members, count), id="ours"),
        pytest.param((etcd, count), id="etcd", marks=[ETCD, pytest.mark.slow]),
    ]
    return pytest.mark.parametrize("cluster", kinds, indirect=True)


TXN = 'value("a") = "1"\nversion("b") > "0"\n\nput a "2 3"\nget a\n\ndel a --prefix\nget b\n\n'

PROGRAM = [
    (("put", "a", "1"), ""),
    (("put", "a"), "from standard input"),
    (("put", "a", "1", "--prev-kv"), ""),
    (("put", "ab", "2"), ""),
    (("put", "b", "3"), ""),
    (("put", "b", "--ignore-value"), ""),
    (("get", "a"), ""),
    (("get", "nothing"), ""),
    (("get", "a", "--prefix"), ""),
    (("get", "ab", "--from-key", "--order", "descend", "--limit", "1"), ""),
    (("get", "a", "--prefix", "--keys-only"), ""),
    (("get", "a", "--print-value-only"), ""),
    (("txn",), TXN),
    (("txn",), TXN),
    (("del", "a", "--prefix", "--prev-kv"), ""),
    (("del", "b"), ""),
]
"""Commands that are the same for both; what they print does not tell revisions."""


@pytest.fixture
def cluster(request):
    """Give the endpoints of a running cluster of ``request.param``: what runs it, and how many members."""
    kind, count = request.param
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(kind(count)) as servers:
        yield [server.endpoint for server in servers]


@pytest.fixture
def orbit_net(capsysbinary, monkeypatch):
    """Run a command in this process; return its exit status and what it has printed."""

    def run(*arguments, given="", encoding="utf-8"):
        monkeypatch.setattr(
            sys, "stdin", io.TextIOWrapper(io.BufferedReader(io.BytesIO(given.encode(encoding))), "ascii")
        )
        status = main([*arguments[:2], "--plaintext", *arguments[2:]])
        printed = capsysbinary.readouterr()
        return status, printed.out.decode(), printed.err.decode()

    return run


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [(members, 1)], indirect=True)
def test_kv_cli_commands_print_keys_and_values(cluster, orbit_net):
    [endpoint] = cluster
    results = [orbit_net("kv", name, endpoint, *rest, given=given) for (name, *rest), given in PROGRAM]
    assert {(status, errors) for status, _, errors in results} == {(0, "")}
    assert [" ".join(printed.split()) for _, printed, _ in results] == [
        *("OK", "OK", "OK a from standard input", "OK", "OK", "OK"),
        *("a 1", "", "a 1 ab 2", "b 3", "a ab", "1"),
        *("SUCCESS OK a 2 3", "FAILURE 2 b 3", "0", "1"),
    ]
    orbit_net("kv", "put", endpoint, "k", "v")
    [pair] = json.loads(orbit_net("kv", "get", endpoint, "k", "--json")[1])["kvs"]
    assert (pair["key"], pair["value"], pair["version"]) == ("aw==", "dg==", 1)
    assert [one["name"] for one in json.loads(orbit_net("members", "list", endpoint, "--json")[1])["members"]] == ["m0"]


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [(members, 1)], indirect=True)
def test_txn_accepts_a_bom_and_crlf_and_rejects_invalid_text(cluster, orbit_net):
    text = "\r\nput k é\r\nget k\r\n"
    status, printed, _ = orbit_net("kv", "txn", *cluster, given="\ufeff" + text, encoding="utf-8")
    assert (status, printed.split()) == (0, ["SUCCESS", "OK", "k", "é"])
    for encoding in ("cp1252", "utf-16"):
        status, _, errors = orbit_net("kv", "txn", *cluster, given=text, encoding=encoding)
        assert (status, "UTF-8" in errors) == (2, True)


@pytest.mark.release
@needs_etcdctl
@clusters(1)
def test_kv_and_members_commands_print_the_same_as_etcdctl(cluster, orbit_net):
    [endpoint] = cluster
    ours = []
    for arguments, given in PROGRAM:
        status, printed, errors = orbit_net("kv", arguments[0], endpoint, *arguments[1:], given=given)
        assert (status, errors) == (0, ""), arguments
        ours.append(printed)
    assert ours[2] == "OK\na\nfrom standard input\n"
    for (arguments, given), printed in zip(PROGRAM, ours, strict=True):
        assert etcdctl(endpoint, *arguments, given=given) == (0, printed, []), arguments
    for number in range(3):
        etcdctl(endpoint, "put", f"k{number}", "v")
    for arguments in (("get", "k1"), ("get", "k", "--prefix", "--keys-only"), ("get", "nothing")):
        _, printed, _ = orbit_net("kv", arguments[0], endpoint, *arguments[1:], "--json")
        assert json.loads(printed) == json.loads(etcdctl(endpoint, *arguments, "-w", "json")[1])
    assert orbit_net("members", "list", endpoint)[1] == etcdctl(endpoint, "member", "list")[1]
    listed = json.loads(orbit_net("members", "list", endpoint, "--json")[1])
    assert listed["members"] == json.loads(etcdctl(endpoint, "member", "list", "-w", "json")[1])["members"]


@pytest.mark.slow
@clusters(3)
def test_cluster_commands_work_through_any_member_and_skip_dead_endpoints(cluster, orbit_net, tmp_path):
    first = cluster[0]
    names = {line.split(", ")[2]: line.split(", ")[0] for line in orbit_net("members", "list", first)[1].splitlines()}
    assert sorted(names) == ["m0", "m1", "m2"]
    for name in ("m1", "m2"):
        status, printed, errors = orbit_net("move-leader", first, name)
        assert (status, errors) == (0, "")
        assert printed.endswith(f" to {name}\n")
    status, _, errors = orbit_net("move-leader", first, "m9")
    assert (status, "there is no member 'm9'; the members are m" in errors) == (1, True)
    status, printed, _ = orbit_net("kv", "put", f"127.0.0.1:1,{first}", "a", "1", "--json")
    assert (status, json.loads(printed)["header"]["revision"]) == (0, 2)
    saved = tmp_path / "saved"
    assert orbit_net("snapshot", "save", cluster[1], str(saved)) == (0, f"Snapshot saved at {saved}\n", "")
    assert [path.name for path in tmp_path.iterdir()] == ["saved"]
    assert saved.stat().st_size % 512 == 32


@pytest.mark.slow
def test_members_command_adds_by_address_and_removes_by_name(orbit_net):
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(members(2, newcomers=1)) as servers:
        here, new = servers[0].endpoint, servers[2].endpoint
        status, _, error = orbit_net("members", "add", here, new)
        assert status == 67
        assert "use http://host:port" in error
        status, printed, _ = orbit_net("members", "add", here, f"http://{new}", "--learner")
        assert (status, bool(re.fullmatch(r"Member \w+ added to cluster \w+\n", printed))) == (0, True)
        assert orbit_net("members", "list", here)[1].splitlines()[2].endswith(f"m2, http://{new}, http://{new}, true")
        status, printed, _ = orbit_net("members", "remove", here, "m2")
        assert (status, bool(re.fullmatch(r"Member \w+ removed from cluster \w+\n", printed))) == (0, True)
        assert len(orbit_net("members", "list", here)[1].splitlines()) == 2


def test_snapshot_status_accepts_a_saved_snapshot_and_rejects_other_files(orbit_net, tmp_path):
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(members()) as [server]:
        orbit_net("kv", "put", server.endpoint, "a", "1")
        orbit_net("snapshot", "save", server.endpoint, str(tmp_path / "saved"))
        status, _, errors = orbit_net("snapshot", "save", server.endpoint, str(tmp_path / "no" / "saved"))
        assert (status, "cannot be written" in errors) == (1, True)
    assert main(["snapshot", "status", str(tmp_path / "saved")]) == 0
    (tmp_path / "other").write_bytes(b"other")
    assert main(["snapshot", "status", str(tmp_path / "other")]) == 1
    assert main(["snapshot", "status", str(tmp_path / "none")]) == 1


@pytest.mark.release
@clusters(1)
def test_kv_watch_prints_events_from_the_given_revision(cluster, orbit_net):
    [endpoint] = cluster
    for value in ("1", "2"):
        orbit_net("kv", "put", endpoint, "a", value)
    orbit_net("kv", "del", endpoint, "a")
    command = [sys.executable, "-m", "orbit_net.cli", "kv", "watch", "--plaintext", endpoint, "a", "--rev", "2"]
    with subprocess.Popen([*command, "--prev-kv"], stdout=subprocess.PIPE, env=os.environ) as process:
        printed = [process.stdout.readline().decode().strip() for _ in range(13)]
        process.terminate()
    assert printed == ["PUT", "a", "1", "PUT", "a", "1", "a", "2", "DELETE", "a", "2", "a", ""]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("size(a) = 1", "condition"),
        ("version(a) = x", "needs a number"),
        ("\nput a", "invalid operation"),
        ('\nput a "b', "No closing quotation"),
        ("\n\nput a b --prefix", "invalid operation"),
    ],
)
def test_invalid_txn_text_is_rejected_with_the_reason(text, reason):
    with pytest.raises(CommandError, match=reason):
        read_txn(text.split("\n"))
