"""A run as a summary, as JSON and as a page."""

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
from orbit_net.errors import RpcError
from orbit_net.status import Status
from orbit_net.testing import virtual_time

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


def test_the_summary(report):
    """What was done, how fast, how the latencies are spread, and what failed."""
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


def test_errors_may_count(report):
    """As ghz's --count-errors."""
    assert report.latencies.count == 900
    assert replace(report, count_errors=True).latencies.count == 1_000


def test_the_document(report):
    """Names and nanoseconds of ghz."""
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


def test_the_page_is_one_file(report):
    """Nothing is fetched, and no script runs: it can be opened without a network, and be sent to others."""
    text = page(report)
    elements = _Elements(text).found
    assert {"svg", "table", "rect", "polyline"} <= {tag for tag, _ in elements}
    assert not {"script", "link", "img", "iframe", "object"} & {tag for tag, _ in elements}
    assert not [attributes for _, attributes in elements if {"src", "href", "onload"} & set(attributes)]
    assert not re.search(r"url\(|@import|https?://", text)
    assert "default-src &#x27;none" in text or "default-src 'none'" in text


def test_the_last_part_is_not_slower():
    """It is shorter than the others: its bar is as high as its rate, and one of a moment is left out."""
    for duration, bars in [(1.0, 10), (1.05, 11)]:
        steady = report_of(LoadSettings(concurrency=10, duration=duration), lambda caller, number: anyio.sleep(0.01))
        over_time = page(steady).partition("Over time")[2]
        heights = [float(height) for height in re.findall(r'<rect class="bar".*?height="([\d.]+)"', over_time)]
        assert len(heights) == bars
        assert min(heights[1:]) > 0.75 * max(heights)


def test_what_servers_say_is_only_shown(report):
    """Neither on the terminal nor in the page does it act."""
    for text in (text_of(report), page(report)):
        assert "alert(1)" in text
        assert all(letter == "\n" or letter.isprintable() for letter in text)
    assert "<script" not in page(report)


def test_a_run_without_an_answer():
    """There is no latency of nothing, and still a report of each kind."""

    async def refused(caller, number):
        raise RpcError(Status.UNAVAILABLE, "refused")

    for found in (report_of(LoadSettings(total=3), refused), report_of(LoadSettings(total=3), varied, seconds=0.0)):
        assert "slowest" not in text_of(found)
        assert "</html>" in page(found)
        json.dumps(found.document(), allow_nan=False)


def test_what_the_numbers_do_not_say():
    """An interruption, calls that were never made, those without an answer, and a client at its limit."""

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
