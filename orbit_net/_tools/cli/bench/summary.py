"""Renders a benchmark report as text for a terminal."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from rich.text import Text

from orbit_net._tools.cli.figures import count, latency, rate

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from orbit_net._tools.cli.bench.report import BenchmarkReport


BARS: Final = 12
"""The maximum number of histogram lines."""
_LONGEST: Final = 40
"""The width of the longest bar, in characters."""
_EIGHTHS: Final = " ▏▎▍▌▋▊▉"


def summary_lines(report: BenchmarkReport) -> Iterator[Text]:
    """Yield the lines of a report."""
    run, latencies = report.run, report.latencies
    yield Text(f"{report.target} {report.method}", "bold")
    load = run.load
    callers = f"{count(load.concurrency)} caller{'s' * (load.concurrency != 1)}"
    connections = f"{count(report.connections)} connection{'s' * (report.connections != 1)}"
    yield Text(f"{count(run.results.count)} calls in {latency(run.elapsed)} by {callers} on {connections}")
    yield Text()
    yield from _table([("calls/s", rate(report.rate))], "")
    if latencies.count:
        extremes = [("fastest", latencies.shortest), ("average", latencies.average), ("slowest", latencies.longest)]
        yield from _table([(name, latency(seconds)) for name, seconds in extremes], "")
        yield from _table([(f"{share:g} %", latency(seconds)) for share, seconds in report.percentiles], "Latency")
        yield Text()
        bars = latencies.bars(BARS)
        most = max(one.count for one in bars)
        limits, counts = [f"≤ {latency(one.limit)}" for one in bars], [count(one.count) for one in bars]
        for limit, number, one in zip(_right(limits), _right(counts), bars, strict=True):
            line = Text(f"  {limit}  {number}  ").append(bar(one.count / most), "cyan")
            line.rstrip()
            yield line
    yield from _table([(name, count(number)) for name, number in report.statuses], "Status")
    if report.errors:
        yield from (Text(), Text("Errors", "bold"))
        numbers = _right([count(number) for _, _, number in report.errors])
        for number, (status, text, _) in zip(numbers, report.errors, strict=True):
            yield Text(f"  {number}  {status}: {text}", "red")
    for note in report.notes():
        yield from (Text(), Text(note, "yellow"))


def bar(share: float) -> str:
    """Return a bar of the given share of the full width, in eighths of a character. A non-zero share is visible."""
    eighths = max(round(share * _LONGEST * 8), 1 if share else 0)
    return ("█" * (eighths // 8) + _EIGHTHS[eighths % 8]).rstrip()


def _table(rows: Sequence[tuple[str, str]], title: str) -> Iterator[Text]:
    if title and rows:
        yield from (Text(), Text(title, "bold"))
    names = [name for name, _ in rows]
    width = max(map(len, names), default=0)
    for name, value in zip(names, _right([value for _, value in rows]), strict=True):
        yield Text(f"  {name:<{max(width, 7)}}  {value}")


def _right(texts: Sequence[str]) -> list[str]:
    width = max(map(len, texts), default=0)
    return [text.rjust(width) for text in texts]
