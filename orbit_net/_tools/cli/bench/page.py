"""Renders a benchmark report as a self-contained HTML page that loads no external resources."""

from __future__ import annotations

from html import escape
from typing import TYPE_CHECKING, Final

from orbit_net._base.log.escape import printable
from orbit_net._tools.cli.figures import count, latency, rate

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from orbit_net._tools.cli.bench.report import BenchmarkReport
    from orbit_net.benchmark import Part


_BARS: Final = 40
_WIDTH: Final = 800
_HEIGHT: Final = 180

_PAGE: Final = """\
<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<title>{title}</title>
<style>
:root {{ color-scheme: light dark; --ink: light-dark(#1d2733, #dfe5ec); --faint: light-dark(#66717f, #93a0af);
  --line: light-dark(#d8dee5, #36414d); --bar: light-dark(#2f7ebc, #5aa9e6); --bad: light-dark(#c6362f, #ff7b72); }}
body {{ font: 15px/1.5 system-ui, sans-serif; color: var(--ink); max-width: 860px; margin: 2em auto; padding: 0 1em }}
h1 {{ font-size: 1.3em; overflow-wrap: anywhere }} h2 {{ font-size: 1.05em; margin-top: 2em }}
p.faint, figcaption, text {{ color: var(--faint); fill: var(--faint) }}
dl {{ display: grid; grid-template-columns: repeat(auto-fit, minmax(120px, 1fr)); gap: 1em }}
dt {{ color: var(--faint) }} dd {{ margin: 0; font-size: 1.4em; font-variant-numeric: tabular-nums }}
figure {{ margin: 0 }} svg {{ width: 100%; height: auto; font-size: 12px }}
.bar {{ fill: var(--bar) }} .bad {{ fill: var(--bad); color: var(--bad) }}
.slow {{ fill: none; stroke: var(--ink); stroke-width: 1.5; vector-effect: non-scaling-stroke }}
.axis {{ stroke: var(--line) }}
table {{ border-collapse: collapse }} td, th {{ padding: .25em 1.5em .25em 0; text-align: left; vertical-align: top }}
td.number {{ text-align: right; font-variant-numeric: tabular-nums }} td {{ overflow-wrap: anywhere }}
aside {{ border-left: 3px solid var(--bad); padding-left: 1em }}
</style>
<h1>{title}</h1>
<p class="faint">{about}</p>
{body}
</html>
"""


def page(report: BenchmarkReport) -> str:
    """Return the report as an HTML document."""
    title = _safe(f"{report.method} on {report.target}")
    load = report.run.load
    rate_asked = "" if load.rate is None else f", target rate {rate(load.rate)} calls/s"
    about = (
        f"{report.began:%Y-%m-%d %H:%M:%S %Z}, {latency(report.run.elapsed)}, {count(load.concurrency)} callers, "
        f"{count(report.connections)} connections{rate_asked}"
    )
    return _PAGE.format(title=title, about=_safe(about), body="\n".join(_body(report)))


def _safe(text: str) -> str:
    return escape(printable(text))


def _body(report: BenchmarkReport) -> Iterator[str]:
    run, latencies = report.run, report.latencies
    for note in report.notes():
        yield f"<aside>{_safe(note)}</aside>"
    failed = run.results.count - sum(number for status, number in report.statuses if status == "OK")
    figures = [("calls", count(run.results.count)), ("calls/s", rate(report.rate)), ("errors", count(failed))]
    if latencies.count:
        figures += [("fastest", latency(latencies.shortest)), ("average", latency(latencies.average))]
        figures += [("slowest", latency(latencies.longest))]
    yield f"<dl>{''.join(f'<div><dt>{name}</dt><dd>{value}</dd></div>' for name, value in figures)}</dl>"
    if latencies.count:
        yield "<h2>Latency</h2>"
        yield _table([(f"{share:g} %", latency(seconds)) for share, seconds in report.percentiles])
        yield _histogram(report)
    yield "<h2>Over time</h2>"
    yield _timeline(report)
    yield "<h2>Status</h2>"
    yield _table([(name, count(number)) for name, number in report.statuses])
    if report.errors:
        yield "<h2>Errors</h2>"
        yield _table([(f"{status}: {text}", count(number)) for status, text, number in report.errors])


def _table(rows: Iterable[tuple[str, str]]) -> str:
    cells = (f'<tr><td>{_safe(name)}</td><td class="number">{_safe(value)}</td></tr>' for name, value in rows)
    return f"<table>{''.join(cells)}</table>"


def _histogram(report: BenchmarkReport) -> str:
    bars = report.latencies.bars(_BARS)
    width, most = _WIDTH / len(bars), max(bar.count for bar in bars)
    shapes = [
        _column(place * width, width, bar.count / most, "bar", f"up to {latency(bar.limit)}: {count(bar.count)}")
        for place, bar in enumerate(bars)
    ]
    ends = latency(report.latencies.shortest), latency(bars[-1].limit)
    return _figure(shapes, ends, "Calls by latency, on a logarithmic scale.")


def _timeline(report: BenchmarkReport) -> str:
    parts = _parts(report)
    if not parts:
        return "<p>No call has ended.</p>"
    width = _WIDTH / len(parts)
    most = max(part.calls / seconds for part, seconds in parts) or 1.0
    longest = max(part.longest for part, _ in parts) or 1.0
    shapes = []
    for place, (part, seconds) in enumerate(parts):
        calls, errors = part.calls / seconds, part.errors / seconds
        tip = f"{rate(calls)} calls/s, slowest {latency(part.longest)}"
        shapes.append(_column(place * width, width, calls / most, "bar", tip))
        if errors:
            shapes.append(_column(place * width, width, errors / most, "bad", f"{rate(errors)} errors/s"))
    shapes.append(_line([part.longest / longest if part.calls else None for part, _ in parts], width))
    caption = (
        f"Bars: calls that ended, up to {rate(most)} a second, failed ones in red. "
        f"Line: the slowest of them, up to {latency(longest)}."
    )
    return _figure(shapes, ("0 s", latency(report.run.elapsed)), caption)


def _parts(report: BenchmarkReport) -> list[tuple[Part, float]]:
    """Return the timeline's intervals with their lengths. A very short last interval is dropped."""
    timeline = report.run.results.timeline
    if not timeline.parts:
        return []
    *whole, last = timeline.parts
    found = [(part, timeline.width) for part in whole]
    length = report.run.elapsed - len(whole) * timeline.width
    if length > timeline.width / 4 or not whole:
        found.append((last, min(max(length, timeline.width / 4), timeline.width)))
    return found


def _column(left: float, width: float, share: float, kind: str, tip: str) -> str:
    height = max(share * _HEIGHT, 1.0 if share else 0.0)
    place = f'x="{left:.1f}" y="{_HEIGHT - height:.1f}" width="{max(width - 1, 0.5):.1f}" height="{height:.1f}"'
    return f'<rect class="{kind}" {place}><title>{_safe(tip)}</title></rect>'


def _line(shares: Sequence[float | None], width: float) -> str:
    points = (
        f"{(place + 0.5) * width:.1f},{_HEIGHT * (1 - share):.1f}"
        for place, share in enumerate(shares)
        if share is not None
    )
    return f'<polyline class="slow" points="{" ".join(points)}"/>'


def _figure(shapes: Iterable[str], ends: tuple[str, str], caption: str) -> str:
    base = f'<line class="axis" x1="0" x2="{_WIDTH}" y1="{_HEIGHT}" y2="{_HEIGHT}"/>'
    labels = (
        f'<text x="0" y="{_HEIGHT + 16}">{_safe(ends[0])}</text>'
        f'<text x="{_WIDTH}" y="{_HEIGHT + 16}" text-anchor="end">{_safe(ends[1])}</text>'
    )
    picture = f'<svg viewBox="0 -4 {_WIDTH} {_HEIGHT + 24}" role="img">{"".join(shapes)}{base}{labels}</svg>'
    return f"<figure>{picture}<figcaption>{_safe(caption)}</figcaption></figure>"
