"""Rendering and key handling of ``orbit-net top``, without a terminal or server."""

import io
import json
from dataclasses import asdict, replace
from types import SimpleNamespace

import pytest
from rich.console import Console

from orbit_net._operations.traffic import LinkStates
from orbit_net._tools.cli.cluster.cluster_screen import cluster_screen
from orbit_net._tools.cli.cluster.node_list import NodeList
from orbit_net._tools.cli.cluster.node_screen import node_screen
from orbit_net._tools.cli.cluster.overview import overview
from orbit_net._tools.cli.cluster.picture import Picture, heading_line, table_lines
from orbit_net._tools.cli.cluster.top import keys_in
from orbit_net._tools.cli.cluster.view import View
from orbit_net.proto.orbit.node import (
    GetReportResponse,
    OpenTransactionReport,
    RaftReport,
    StoredActorsReport,
    TransactionReport,
)
from support.fake_nodes import report

TARGETS = [f"10.0.0.{number}:7001" for number in (1, 2, 3)]


def cluster(*later, first=None):
    """Return a census that has heard three nodes, and some of them again."""
    census = NodeList(TARGETS, 0.0)
    for number, target in enumerate(TARGETS, 1):
        census.hear(target, report(f"node-{number}", **(first or {})), 1.0)
    for one in later:
        census.hear(one.address, one, 3.0)
    return census


def text_of(screen, width=None, chosen=""):
    """Return the lines of a screen."""
    lines = [heading_line(screen.heading)]
    for table in screen.tables:
        lines += table_lines(table, width, chosen)
    return [line.plain for line in lines]


def shown(census, now=3.0, **options):
    return text_of(cluster_screen(overview(census, now), **options))


def cells(census, node, **options):
    """Return the words of the row of a node by the titles of the columns."""
    screen = cluster_screen(overview(census, 3.0), **options)
    [row] = [row for row in screen.tables[0].rows if row.cells[0].text == node]
    return {
        column.title.rstrip("▲▼"): cell.text for column, cell in zip(screen.tables[0].columns, row.cells, strict=True)
    }


def test_healthy_cluster_screen_shows_the_leader_and_a_row_per_node():
    lines = shown(cluster(report("node-2", uptime=12.0, calls=500, errors=10)))
    assert lines[0] == "3 nodes  ·  leader node-1 in term 4"
    assert [line.split()[0] for line in lines[1:5]] == ["NODE▲", "node-1", "node-2", "node-3"]
    assert "TROUBLE" not in lines


def test_stored_figures_come_from_a_node_that_has_counted_and_are_otherwise_missing():
    assert overview(cluster(), 3.0).stored is None  # as with nodes of 0.14
    counted, counting = report("node-2", uptime=12.0), report("node-3", uptime=12.0)
    counted.stored = [StoredActorsReport(type="Wallet", actors=1_500, size=0, failing_reminders=0)]
    counting.stored = [StoredActorsReport(type="Cart"), StoredActorsReport(type="Wallet")]
    lines = shown(cluster(counted, counting))
    assert [line.split() for line in lines[-2:]] == [["Cart", "–", "–", "–"], ["Wallet", "1,500", "0", "0"]]


def test_members_with_the_same_address_are_named_once():
    leader = report("node-1", uptime=60.0)
    for member in leader.raft.members[:2]:
        member.address = TARGETS[0]
    assert str(shown(cluster(leader))).count(f"node-1, node-2 have the same address {TARGETS[0]}") == 1


def test_other_address_at_the_leader_is_shown_only_for_a_node_that_is_cut_off():
    leader = report("node-1", uptime=60.0)
    leader.raft.members[1].address = "10.0.0.9:7001"
    moved = report("node-2", uptime=60.0)
    assert "TROUBLE" not in shown(cluster(leader, moved))
    moved.raft.leader = ""
    moved.not_ready = ["Raft has no known leader"]
    assert f"is at {TARGETS[1]}, but the leader uses 10.0.0.9:7001" in str(shown(cluster(leader, moved)))


def test_voter_that_has_shut_down_is_named_and_so_is_the_loss_of_the_quorum():
    census, alone = NodeList(TARGETS[:1], 0.0), report("node-1", members=[])
    census.hear(TARGETS[0], alone, 1.0)
    assert [line.split()[0] for line in shown(census) if "is a Raft voter, but is not running" in line] == [
        "node-2",
        "node-3",
    ]
    assert not overview(census, 3.0).lacks_quorum
    alone.raft.leader, alone.raft.role = "", "candidate"
    assert overview(census, 3.0).lacks_quorum
    assert shown(census)[0] == "1 node  ·  no leader and no quorum"


def test_link_whose_connections_are_all_closed_is_idle():
    links = LinkStates()
    for before, after in [("idle", "ready"), ("ready", "shutdown")]:
        links._note(SimpleNamespace(target="b:1", before=before, after=after))
    assert links.of("b:1") == "idle"


def test_top_command_node_row_shows_rates_latencies_and_replication_lag():
    census = cluster(report("node-2", uptime=12.0, calls=500, errors=10))
    assert cells(census, "node-2") == {
        "NODE": "node-2",
        "STATE": "serving",
        "ROLE": "follower",
        "TERM": "4",
        "TO APPLY": "2",
        "BEHIND": "5",
        "CALLS/S": "250",
        "ERRORS/S": "5.00",
        "MEDIAN": "5.50 ms",
        "99 %": "9.91 ms",
        "ACTORS": "5",
        "INVOKED/S": "255",
        "IN DOUBT": "0",
        "UP": "12 s",
    }
    assert cells(census, "node-1")["CALLS/S"] == "–"
    assert cells(census, "node-1")["BEHIND"] == "0"


def test_top_command_shows_zeros_and_no_leader_for_a_newly_started_node():
    nothing = {name: [] for name in ("methods", "actors", "links", "members")}
    fresh = report("node-1", raft=RaftReport(), transactions=TransactionReport(), **nothing)
    census = NodeList(TARGETS[:1], 0.0)
    census.hear(TARGETS[0], fresh, 1.0)
    found = cells(census, "node-1")
    assert [found[title] for title in ("TERM", "TO APPLY", "IN DOUBT", "ACTORS")] == ["0", "0", "0", "0"]
    assert shown(census)[0] == "1 node  ·  no leader"
    json.dumps(asdict(overview(census, 3.0)), allow_nan=False)
    census.hear(TARGETS[0], GetReportResponse(), 2.0)
    assert shown(census)[0] == "1 node"


def test_top_command_heading_ignores_a_raft_leader_of_an_older_term():
    old = RaftReport(role="leader", term=3, leader="node-2")
    assert shown(cluster(report("node-2", uptime=12.0, raft=old)))[0] == "3 nodes  ·  leader node-1 in term 4"
    silent = cluster()
    silent.miss(TARGETS[0], "refused", 2.0)
    assert shown(silent)[0] == "3 nodes  ·  1 not responding  ·  leader node-1 in term 4"
    nobody = RaftReport(role="candidate", term=5)
    assert shown(cluster(first={"raft": nobody}))[0] == "3 nodes  ·  no leader"
    assert shown(cluster(first={"raft": None}))[0] == "3 nodes"


def test_top_command_lists_unresponsive_unready_and_in_doubt_nodes():
    doubt = TransactionReport(in_doubt=2, oldest_in_doubt=75.0)
    census = cluster(report("node-3", uptime=12.0, not_ready=["no leader is known"], transactions=doubt))
    census.miss(TARGETS[1], "connection refused", 100.0)
    lines = shown(census, now=126.0)
    assert lines[0].startswith("3 nodes  ·  1 not responding  ·  leader node-1")
    begin = lines.index("TROUBLE")
    assert [" ".join(line.split()) for line in lines[begin + 2 : begin + 5]] == [
        "node-2 no answer for 2 min 5 s: connection refused",
        "node-3 no leader is known",
        "node-3 2 transactions in doubt, the oldest for 1 min 15 s",
    ]


def test_top_command_shows_how_long_it_has_polled_a_node_that_never_responded():
    census = NodeList(TARGETS[:1], 10.0)
    census.miss(TARGETS[0], "refused", 11.0)
    assert shown(census, now=15.0)[-1].endswith("no answer since polling started 5 s ago: refused")
    assert text_of(node_screen(census.find(TARGETS[0]), 15.0))[0].endswith(
        "no answer since polling started 5 s ago: refused"
    )


def test_top_command_actor_table_sums_all_nodes_by_type():
    later = [report(f"node-{number}", uptime=12.0, calls=200) for number in (1, 2, 3)]
    lines = shown(cluster(*later))
    assert lines[lines.index("ACTORS") + 2].split() == ["Account", "15", "3", "300", "0"]


def test_top_command_node_rows_sort_by_column_with_unknown_values_last():
    census = cluster(
        report("node-2", uptime=12.0, calls=500),
        report("node-3", uptime=12.0, calls=900),
    )
    screen = cluster_screen(overview(census, 3.0))
    column = [column.title for column in screen.tables[0].columns].index("CALLS/S")

    def order(**options):
        return [target[7] for target in cluster_screen(overview(census, 3.0), **options).targets]

    assert order() == ["1", "2", "3"]
    assert order(is_reversed=True) == ["3", "2", "1"]
    assert order(sort=column) == ["3", "2", "1"]
    assert order(sort=column, is_reversed=True) == ["2", "3", "1"]


EVIL = "\x1b[2J\x9b31m[bold red]x[/]\r\n\u202e"


def test_screens_escape_control_sequences_and_markup_in_node_reports():
    fields = dict.fromkeys(("namespace", "version"), EVIL) | {"not_ready": [EVIL]}
    evil = report(EVIL, **fields, address=TARGETS[0], leader=EVIL, nodes=[EVIL])
    evil.links[:] = [replace(report().links[0], target=EVIL, state=EVIL, breaker=EVIL)]
    for one in (*evil.methods, *evil.actors):
        setattr(one, "method" if hasattr(one, "method") else "type", EVIL)
    for member in evil.members:
        member.address = member.status = EVIL
        member.actor_types = [EVIL]
    census = NodeList(TARGETS[:1], 0.0)
    doubt = OpenTransactionReport(transaction_id=EVIL, coordinator=EVIL, phase=EVIL, actors=[EVIL])
    census.hear(TARGETS[0], evil, 1.0, [doubt])
    census.hear(TARGETS[0], replace(evil, uptime=11.0), 1.0, [doubt])
    census.miss(TARGETS[0], EVIL, 1.0)
    silent = cluster_screen(overview(census, 3.0)), node_screen(census.find(TARGETS[0]), 3.0)
    census.hear(TARGETS[0], replace(evil, uptime=12.0), 1.0, [doubt])
    for screen in (*silent, cluster_screen(overview(census, 3.0)), node_screen(census.find(TARGETS[0]), 3.0)):
        file = io.StringIO()
        Console(file=file, width=200, height=60).print(Picture(screen, "keys"))
        printed = file.getvalue()
        assert "[bold red]x[/]" in printed
        assert all(letter == "\n" or letter.isprintable() for letter in printed)


def test_node_screen_shows_raft_links_methods_actors_and_members():
    census = cluster(report("node-1", uptime=12.0, calls=500))
    lines = text_of(node_screen(census.find(TARGETS[0]), 3.0))
    text = "\n".join(" ".join(line.split()) for line in lines)
    assert lines[0] == "node-1  ·  10.0.0.1:7001"
    for expected in [
        "name node-1 in test",
        "role leader in term 4, leader node-1",
        "log 100 entries, 100 committed, 98 applied",
        "transactions 1 open, 7 committed, 2 aborted",
        "node-2 yes 95 5",
        "10.0.0.2:7001 ready closed 250 0 – –",
        "/shop.Shop/Buy 500 0 250 0 5.50 ms 9.91 ms",
        "Account 5 250 0",
        "node-3 10.0.0.3:7001 ACTIVE",
    ]:
        assert expected in text.splitlines()


def test_unresponsive_node_screen_shows_its_last_report_and_its_age():
    census = cluster()
    census.miss(TARGETS[1], "refused", 2.0)
    lines = text_of(node_screen(census.find(TARGETS[1]), 61.0))
    assert lines[0] == "node-2  ·  10.0.0.2:7001  ·  no answer for 1 min 0 s: refused"
    assert "METHODS" in lines


@pytest.mark.parametrize("width", [20, 40, 80, 100, 130])
def test_top_command_table_lines_fit_narrow_terminals(width):
    census = cluster(report("node-2", uptime=12.0, calls=500))
    lines = text_of(cluster_screen(overview(census, 3.0)), width)[1:]
    assert max(map(len, lines)) <= width
    if width >= 80:
        assert "ERRORS/S" in lines[0]
        assert "…" not in "".join(lines[:4])


def painted(picture, width=130, height=12):
    file = io.StringIO()
    console = Console(file=file, width=width, height=height)
    console.print(picture, end="")
    return file.getvalue().split("\n")


def test_top_command_screen_fills_the_terminal_height_with_the_key_help_last():
    screen = cluster_screen(overview(cluster(), 3.0))
    for height in (3, 6, 12, 60):
        lines = painted(Picture(screen, "the keys"), height=height)
        assert len(lines) == height
        assert lines[-1].startswith("the keys")


@pytest.mark.slow
def test_top_command_selected_row_is_scrolled_into_view():
    targets = [f"10.0.1.{number}:1" for number in range(100)]
    screen = cluster_screen(overview(NodeList(targets, 0.0), 3.0))
    for target in (targets[0], targets[50], targets[99]):
        assert any(target in line for line in painted(Picture(screen, "", chosen=target)))


def test_top_command_scrolling_is_clamped_at_the_last_line():
    picture = Picture(node_screen(cluster().find(TARGETS[0]), 3.0), "", first=1_000)
    lines = painted(picture, height=10)
    assert 10 < picture.first < 100
    assert any("node-3" in line for line in lines)


def test_top_command_keypresses_select_open_scroll_and_close_a_node_view():
    view = View()
    for key, chosen in [("down", "a"), ("down", "b"), ("j", "c"), ("down", "c"), ("up", "b"), ("page up", "a")]:
        view = view.press(key, ["a", "b", "c"])
        assert view.chosen == chosen
    view = view.press("down", ["c", "a", "b"]).press("enter", ["c", "a", "b"])
    assert (view.chosen, view.inside) == ("b", "b")
    view = view.press("down", []).press("page down", [])
    assert (view.chosen, view.line) == ("b", 11)
    view = view.press("escape", [])
    assert (view.inside, view.is_over) == ("", False)
    assert view.press("q", []).is_over


def test_top_command_keypress_selects_a_row_if_none_is_selected_and_ignores_an_empty_table():
    assert View().press("down", []) == View().press("enter", []) == View().press("x", ["a"]) == View()
    assert View().press("up", ["a", "b"]).chosen == "b"
    assert View().press("enter", ["a", "b"]).inside == "a"


@pytest.mark.parametrize(
    ("data", "keys"),
    [
        (b"q", ["q"]),
        (b"\x1b[A\x1bOBj\r", ["up", "down", "j", "enter"]),
        (b"\x1b", ["escape"]),
        (b"\x1b[6~\x1b[15~\x1b[1;5Cx", ["page down", "x"]),
        ("ü\x01\x00".encode(), []),
        (b"", []),
    ],
)
def test_terminal_bytes_decode_to_key_names_and_unknown_ones_are_dropped(data, keys):
    assert keys_in(data) == keys
