"""The benchmark's medians, ratios, tables and picture."""

from __future__ import annotations

import json
from dataclasses import replace
from xml.etree import ElementTree

import pytest
from benchmarks.chart import svg
from benchmarks.machine import Machine
from benchmarks.report import Ratio, Report
from benchmarks.rounds import Plan, Sample
from benchmarks.tables import CALLS
from benchmarks.text import figure, markdown, terminal

_CPU_US = {
    "orbit_net/asyncio": (20.0, 25.0),
    "orbit_net/trio": (22.0, 24.0),
    "grpclib": (160.0, 150.0),
    "grpcio aio": (200.0, 250.0),
}

CELLS = len(CALLS.workloads) * len(_CPU_US)


def _samples(workload: str, peer: str, client: float, server: float) -> list[Sample]:
    """Return three rounds whose median is the given figure and whose mean is not."""
    latency = None if workload == "pipelined" else 40.0
    return [
        Sample(workload, peer, {"client": client * factor, "server": server * factor}, 30_000.0, latency, latency)
        for factor in (0.9, 1.0, 3.0)
    ]


def _report(without: tuple[str, ...] = ()) -> Report:
    peers = {name: cpu for name, cpu in _CPU_US.items() if name not in without}
    return Report(
        table=CALLS,
        date="2030-01-02 03:04 UTC",
        machine=Machine(cpu="A <fast> & small CPU", cores=2, python="CPython 3.13.0", system="Linux x86_64"),
        versions=dict.fromkeys(peers, "1.2.3"),
        plan=Plan(rounds=3, seconds=1.0),
        samples=[
            sample
            for workload in CALLS.workloads
            for peer, cpu in peers.items()
            for sample in _samples(workload.name, peer, *cpu)
        ],
    )


def test_benchmark_result_is_the_median_of_its_rounds() -> None:
    cell = _report().cells()[0]
    assert (cell.workload, cell.peer) == ("unary", "orbit_net/asyncio")
    assert cell.cpu_us == {"client": 20.0, "server": 25.0}
    assert cell.cores == pytest.approx(30_000 * 45e-6)


def test_benchmark_ratio_is_our_cpu_time_divided_by_the_other_librarys() -> None:
    """Below one means less CPU than the peer, on each side by itself."""
    assert _report().ratios()[0] == Ratio(
        "unary", "orbit_net/asyncio", "grpclib", {"client": pytest.approx(1 / 8), "server": pytest.approx(1 / 6)}, 1.0
    )


def test_benchmark_report_round_trips_through_json() -> None:
    document = _report().document()
    assert json.loads(json.dumps(document)) == document
    assert len(document["samples"]) == 3 * len(document["cells"]) == 3 * CELLS
    assert len(document["ratios"]) == len(CALLS.workloads) * 2 * 2


@pytest.mark.parametrize(
    ("value", "text"),
    [(None, "–"), (2.944, "2.94"), (0.5, "0.50"), (23.06, "23.1"), (164.4, "164"), (12345.6, "12,346")],
)
def test_benchmark_numbers_are_printed_with_three_significant_digits(value: float | None, text: str) -> None:
    """Figures are as exact as a reader can use, and no latency is a dash."""
    assert figure(value) == text


def test_benchmark_markdown_table_rows_have_as_many_cells_as_their_header() -> None:
    """Every row of a table has as many cells as its header."""
    tables = [block for block in markdown(_report()).split("\n\n") if block.startswith("|")]
    assert [len(table.splitlines()) for table in tables] == [2 + CELLS, 2 + CELLS]
    for table in tables:
        assert len({line.count("|") for line in table.splitlines()}) == 1


def test_benchmark_report_derives_cores_needed_for_a_target_rate_from_cpu_time() -> None:
    """20 and 25 µs a call are 50,000 and 40,000 calls a second on a core."""
    report = replace(_report(), table=replace(CALLS, goals=(100_000,)))
    assert "| orbit_net/asyncio | 50,000 | 40,000 | 2 + 3 |" in markdown(report)


def test_benchmark_report_terminal_columns_are_aligned() -> None:
    """Figures of one column end at the same place."""
    lines = terminal(_report()).splitlines()
    header = next(line for line in lines if line.startswith("workload"))
    end = header.index("client CPU µs") + len("client CPU µs")
    rows = [line for line in lines if "30,000" in line]
    assert len(rows) == CELLS
    assert all(line[end - 1].isdigit() and line[end] == " " for line in rows)


def test_benchmark_report_omits_ratios_to_a_library_that_was_not_measured() -> None:
    """A peer that is not installed leaves a smaller table behind, not an error."""
    report = _report(without=("grpclib",))
    assert {ratio.reference for ratio in report.ratios()} == {"grpcio aio"}
    assert "grpclib" not in markdown(report).partition("| workload")[2]
    ElementTree.fromstring(svg(report))


def test_benchmark_report_without_orbit_net_has_no_ratios() -> None:
    report = _report(without=("orbit_net/asyncio", "orbit_net/trio"))
    assert markdown(report).count("| --- |") == 1
    assert len([text for text in ElementTree.fromstring(svg(report)).itertext() if text.endswith(" ×")]) == 0


def test_benchmark_chart_has_a_proportional_bar_for_each_figure() -> None:
    root = ElementTree.fromstring(svg(_report()))
    space = {"svg": "http://www.w3.org/2000/svg"}
    bars = [bar for bar in root.findall("svg:rect", space) if bar.get("class") != "card"]
    assert len(bars) == CELLS * 2
    ours, theirs = bars[0], bars[4]
    assert float(theirs.get("width", "")) / float(ours.get("width", "")) == pytest.approx(160 / 20, rel=0.02)
    texts = list(root.itertext())
    assert "160" in texts
    assert "8.0 ×" in texts
    assert any("A <fast> & small CPU" in text for text in texts)


def test_benchmark_chart_bars_leave_space_for_their_labels() -> None:
    root = ElementTree.fromstring(svg(_report()))
    bars = root.findall("{http://www.w3.org/2000/svg}rect")[1:]
    assert max(float(bar.get("x", "")) + float(bar.get("width", "")) for bar in bars) < 880 - 100
