"""The plot of goodput against load, as SVG."""

from __future__ import annotations

from statistics import median

from .repetitions import Samples

_LINES = {
    "computes: orbit_net, asyncio": 'stroke="#0072b2"',
    "waits: orbit_net, asyncio": 'stroke="#0072b2" stroke-dasharray="6 4"',
    "three nodes, asyncio": 'stroke="#009e73"',
    "computes: grpc.aio": 'stroke="#d55e00"',
    "waits: grpc.aio": 'stroke="#d55e00" stroke-dasharray="6 4"',
}


def _x(load: float) -> int:
    return round(55 + 80 * load)


def _y(percent: float) -> int:
    return round(250 - 2 * percent)


def goodput(samples: Samples) -> str:
    """Return the plot of the section ``overload``."""
    parts = [
        '<svg xmlns="http://www.w3.org/2000/svg" width="680" height="300" font-family="sans-serif" font-size="13">',
        '<rect width="680" height="300" fill="white"/>',
        '<text x="10" y="22">Replies within the deadline, as a share of capacity</text>',
        f'<text x="{_x(2.5)}" y="290" text-anchor="middle">Offered load, as a multiple of capacity</text>',
        *(f'<text x="{_x(load)}" y="268" text-anchor="middle">{load}×</text>' for load in range(6)),
    ]
    for percent in range(0, 101, 25):
        parts.append(f'<path d="M{_x(0)} {_y(percent)}H{_x(5)}" stroke="#ddd"/>')
        parts.append(f'<text x="48" y="{_y(percent) + 4}" text-anchor="end">{percent} %</text>')
    for row, peer in enumerate(peer for peer in _LINES if peer in samples):
        points = [(_x(float(load)), _y(median(figures["percent"]))) for load, figures in samples[peer].items()]
        line, legend = " ".join(f"{x} {y}" for x, y in points), 60 + 22 * row
        parts.append(f'<path d="M{line}M475 {legend}h26" fill="none" stroke-width="2" {_LINES[peer]}/>')
        parts += [f'<circle cx="{x}" cy="{y}" r="2.5"/>' for x, y in points]
        parts.append(f'<text x="508" y="{legend + 4}">{peer.removesuffix(", asyncio")}</text>')
    return "\n".join([*parts, "</svg>\n"])
