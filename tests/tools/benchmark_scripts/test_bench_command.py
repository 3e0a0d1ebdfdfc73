"""The benchmark's command, on a copy of the files that it writes."""

import json
import shutil
import sys

import pytest
from benchmarks import command
from benchmarks.command import DATA, DETAILS, PAGE, ROOT, main
from benchmarks.sections import Peer, Section

pytestmark = [
    pytest.mark.once,
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="not applicable: the benchmark runs on Linux"),
]


@pytest.fixture
def root(tmp_path):
    for name in (DATA, PAGE, "README.md"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    return tmp_path


@pytest.mark.release
def test_failing_benchmark_peer_loses_only_its_own_samples(root, monkeypatch):
    peers = [Peer("no start", "absent"), Peer("no sample", "orbit", only=["absent"]), Peer("good", "orbit")]
    durable = Section(["bare", "stateless", "durable"], [Peer("store", "durable", argument="SQLite")])
    monkeypatch.setattr(command, "SECTIONS", {"raw": Section(["unary", "pipelined"], peers), "durable": durable})
    assert main(["--quick", "--write"], root) == 1
    sections = json.loads((root / DATA).read_text("utf-8"))["sections"]
    assert {name: list(samples) for name, samples in sections.items()} == {"raw": ["good"], "durable": ["store"]}
    assert sections["raw"]["good"]["unary"]["server_us"][0] > 0
    assert "|store|" in (root / DETAILS).read_text("utf-8")


@pytest.mark.release
def test_rows_option_measures_only_the_matching_peers(root, capsys):
    assert main(["--quick", "--only", "isolation", "--rows", "control.*trio"], root) == 0
    [row] = [line for line in capsys.readouterr().out.splitlines() if line.endswith("|yes|")]
    assert row.startswith("|small calls (control): orbit_net, trio|")


def test_some_rows_of_a_section_cannot_be_written(root):
    with pytest.raises(SystemExit):
        main(["--only", "isolation", "--rows", "trio", "--write"], root)


def test_benchmark_page_is_rendered_without_measuring(root, monkeypatch):
    monkeypatch.delattr(command, "measure")
    (root / PAGE).unlink()
    assert main(["--render"], root) == 0
    assert (root / PAGE).read_bytes() == (ROOT / PAGE).read_bytes()


@pytest.mark.parametrize("write", [False, True])
def test_partial_benchmark_replaces_its_section_only_on_request(root, monkeypatch, write):
    monkeypatch.setattr(command, "measure", lambda *_: ({}, []))
    expected = json.loads((root / DATA).read_text("utf-8"))
    if write:
        expected["sections"]["raft"] = {}
    assert main(["--only", "raft", *["--write"] * write], root) == 0
    assert json.loads((root / DATA).read_text("utf-8")) == expected


def test_section_from_another_machine_is_attributed_to_it(root, monkeypatch):
    stored = json.loads((root / DATA).read_text("utf-8"))
    monkeypatch.setattr(command, "measure", lambda *_: (stored["sections"]["blocking"], []))
    monkeypatch.setattr(command, "describe", lambda *_: {"date": "today", "machine": "8 cores", "versions": "v1"})
    assert main(["--only", "blocking", "--write"], root) == 0
    page = (root / PAGE).read_text("utf-8")
    assert f"under Linux on {stored['machine']}" in page
    assert "measured *Blocking clients and handlers*.\nIt was on today, on 8 cores, with v1." in page
    readme = (root / "README.md").read_text("utf-8")
    assert "|Actor invocation on a stream|" in readme
    assert "|Blocking call from one thread|" not in readme
    assert "8 cores" not in readme
