"""``orbit-net bench`` against grpclib and grpcio, and its text, JSON and HTML reports."""

import json
import re
from dataclasses import replace
from datetime import UTC, datetime
from html.parser import HTMLParser

import anyio
import pytest

from orbit_net._tools.cli.bench.page import page
from orbit_net._tools.cli.bench.report import BenchmarkReport
from orbit_net._tools.cli.bench.summary import summary_lines
from orbit_net.benchmark import LoadSettings, Run
from orbit_net.cli import main
from orbit_net.errors import RpcError
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.terminal import Terminal

LIBRARY = "library.v1.Library"


@pytest.fixture
def bench(foreign, capsys):
    """Run ``bench``, and give the exit status and what was printed."""

    def run(method, *options, target=foreign):
        status = main(["bench", "--plaintext", target, f"{LIBRARY}/{method}", *options])
        printed = capsys.readouterr()
        assert "Traceback" not in printed.err
        return status, printed.out, printed.err

    return run


@pytest.mark.slow
@pytest.mark.parametrize("method", ["GetBook", "ListBooks", "AddBooks", "Talk"])
def test_bench_command_runs_all_four_rpc_kinds(bench, method):
    data = {"GetBook": '{"title": "T"}', "ListBooks": '{"number": 3}', "AddBooks": "{} {}", "Talk": '{"text": "a"}'}
    status, out, err = bench(method, "-c", "4", "-n", "20", "-d", data[method], "--connections", "2", "--json")
    assert (status, err) == (0, "")
    found = json.loads(out)
    assert found["statusCodeDistribution"] == {"OK": 20}
    assert found["options"]["call"] == f"/{LIBRARY}/{method}"
    assert found["latencyDistribution"][2]["latency"] > 0


def test_bench_summary_counts_calls_by_status_and_error_text(bench):
    status, out, _ = bench("GetBook", "-c", "2", "-n", "10", "-d", '{"title": "T"} {"title": "missing"}')
    assert status == 0
    assert re.search(r"^  OK +5$", out, re.MULTILINE)
    assert re.search(r"^  5  NOT_FOUND: no book 'missing'$", out, re.MULTILINE)
    assert "10 calls in" in out
    assert "\x1b" not in out


@pytest.mark.slow
def test_bench_with_rps_and_duration_accounts_for_every_due_call(bench):
    _, out, _ = bench("GetBook", "-z", "0.5", "--rps", "40", "-O", "json")
    found = json.loads(out)
    assert found["count"] + found["neverMade"] == 20
    assert found["options"]["rps"] == 40


def test_bench_report_format_follows_the_file_extension(bench, tmp_path):
    for ending, beginning in [("html", "<!doctype html>"), ("json", "{"), ("txt", "localhost:")]:
        status, out, _ = bench("GetBook", "-n", "3", "-o", str(tmp_path / f"report.{ending}"))
        assert (status, out.splitlines()[1][:8]) == (0, "3 calls ")
        assert (tmp_path / f"report.{ending}").read_text().startswith(beginning)


def test_bench_reports_invalid_arguments_in_one_line(bench, tmp_path):
    for method, options, expected in [
        ("GetBook", ["-c", "0"], "LoadSettings.concurrency is 0"),
        ("GetBook", ["--connections", "60"], "--connections is 60"),
        ("GetBook", ["-d", "{"], "JSON"),
        ("GetBok", [], "GetBook"),
        ("GetBook", ["-n", "1", "-o", str(tmp_path / "no" / "x.html")], "cannot be written"),
    ]:
        status, _, err = bench(method, *options)
        assert status != 0
        assert expected in err
        assert len(err.splitlines()) == 1
    assert bench("GetBook", target="localhost:1")[0] == 1


@pytest.mark.release
@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_ctrl_c_ends_bench_with_a_report_and_restores_the_terminal(foreign):
    with Terminal("bench", "--plaintext", foreign, f"{LIBRARY}/GetBook", "-z", "3600", "-c", "2") as terminal:
        await terminal.reads(r"[1-9]\d* calls, .* a second")
        terminal.press("\x03")
        assert await terminal.ended() == 0
        await terminal.reads("The run was interrupted")
        assert "calls/s" in terminal.written
        assert "Traceback" not in terminal.written
        assert terminal.settings_now() == terminal.settings


EVIL = "\x1b[2J<script>alert(1)</script>[bold]\u202e"


def report_of(load, call, *, seconds=None, **fields):
    """Return the report of a run in virtual time, which is interrupted after ``seconds``."""

    async def run():
        found = Run(load, call)
        async with virtual_time():
            with anyio.move_on_after(seconds):
                await found.run()
        return found

    began = datetime(2026, 12, 18, 20, 0, tzinfo=UTC)
    usual = {"target": "localhost:50051", "method": "/greeter.Greeter/Say", "connections": 2, "began": began}
    return BenchmarkReport(run=anyio.run(run), **usual | fields)


async def varied(caller, number):
    """Take 1 to 10 ms, and fail each tenth time."""
    await anyio.sleep((number % 10 + 1) / 1_000)
    if number % 10 == 9:
        raise RpcError(Status.UNAVAILABLE, f"gone {EVIL}")


@pytest.fixture(scope="module")
def report():
    """A run of a thousand calls."""
    return report_of(LoadSettings(concurrency=10, total=1_000), varied)


def text_of(report):
    return "\n".join(line.plain for line in summary_lines(report))


def test_bench_summary_shows_rate_latencies_and_statuses(report):
    lines = [" ".join(line.split()) for line in text_of(report).splitlines()]
    for expected in [
        "localhost:50051 /greeter.Greeter/Say",
        "1,000 calls in 555 ms by 10 callers on 2 connections",
        "calls/s 1,802",
        "fastest 1.00 ms",
        "average 5.00 ms",
        "slowest 9.00 ms",
        "OK 900",
        "UNAVAILABLE 100",
    ]:
        assert expected in lines
    assert any(line.startswith("50 % 5.0") for line in lines)
    assert sum("█" in line for line in lines) >= 5


def test_count_errors_includes_failed_calls_in_the_latencies(report):
    assert report.latencies.count == 900
    assert replace(report, count_errors=True).latencies.count == 1_000


def test_bench_json_uses_the_field_names_and_units_of_ghz(report):
    found = json.loads(json.dumps(report.document(), allow_nan=False))
    assert (found["count"], found["endReason"], found["slowest"]) == (1_000, "normal", 9_000_000)
    assert found["statusCodeDistribution"] == {"OK": 900, "UNAVAILABLE": 100}
    assert sum(found["errorDistribution"].values()) == 100
    assert [one["percentage"] for one in found["latencyDistribution"]] == [10, 25, 50, 75, 90, 95, 99, 99.9]
    assert sum(bar["count"] for bar in found["histogram"]) == 900
    assert sum(bar["frequency"] for bar in found["histogram"]) == pytest.approx(1.0)


class _Elements(HTMLParser):
    def __init__(self, text):
        super().__init__()
        self.found = []
        self.feed(text)

    def handle_starttag(self, tag, attributes):
        self.found.append((tag, dict(attributes)))


def test_html_report_has_no_scripts_or_external_resources(report):
    text = page(report)
    elements = _Elements(text).found
    assert {"svg", "table", "rect", "polyline"} <= {tag for tag, _ in elements}
    assert not {"script", "link", "img", "iframe", "object"} & {tag for tag, _ in elements}
    assert not [attributes for _, attributes in elements if {"src", "href", "onload"} & set(attributes)]
    assert not re.search(r"url\(|@import|https?://", text)
    assert "default-src &#x27;none" in text or "default-src 'none'" in text


@pytest.mark.slow
def test_benchmark_report_partial_last_timeline_bar_is_scaled_to_its_rate():
    for duration, bars in [(1.0, 10), (1.05, 11)]:
        steady = report_of(LoadSettings(concurrency=10, duration=duration), lambda caller, number: anyio.sleep(0.01))
        over_time = page(steady).partition("Over time")[2]
        heights = [float(height) for height in re.findall(r'<rect class="bar".*?height="([\d.]+)"', over_time)]
        assert len(heights) == bars
        assert min(heights[1:]) > 0.75 * max(heights)


def test_html_report_renders_if_all_calls_end_in_the_dropped_last_interval():
    late = report_of(LoadSettings(total=1), lambda caller, number: anyio.sleep(0.101))
    assert [part.calls for part in late.run.results.timeline.parts] == [0, 1]
    assert "</html>" in page(late)


def test_bench_reports_escape_server_error_text(report):
    for text in (text_of(report), page(report)):
        assert "alert(1)" in text
        assert all(letter == "\n" or letter.isprintable() for letter in text)
    assert "<script" not in page(report)


def test_bench_reports_render_without_any_successful_call():
    async def refused(caller, number):
        raise RpcError(Status.UNAVAILABLE, "refused")

    for found in (report_of(LoadSettings(total=3), refused), report_of(LoadSettings(total=3), varied, seconds=0.0)):
        assert "slowest" not in text_of(found)
        assert "</html>" in page(found)
        json.dumps(found.document(), allow_nan=False)


def test_bench_report_notes_interruption_missed_calls_and_a_busy_client():
    async def silent(caller, number):
        await anyio.sleep(0.001 if number < 100 else 3_600)

    found = report_of(
        LoadSettings(concurrency=5, duration=60, rate=100), silent, seconds=11, is_interrupted=True, busy=0.97
    )
    notes = " ".join(found.notes())
    assert "interrupted" in notes
    assert "995 scheduled calls" in notes
    assert "5 calls were still in flight, the oldest for 10.0 s" in notes
    assert "97% of a core" in notes
    assert all(note in text_of(found) for note in found.notes())
    assert list(report_of(LoadSettings(total=5), varied).notes()) == []
