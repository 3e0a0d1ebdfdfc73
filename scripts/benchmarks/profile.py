"""A sampling CPU profiler that attributes the time of a call to components.

A tracing profiler would overstate the cost of small functions. Time in system calls and C code is attributed to the
calling function. Client and server run in one process.
"""

from __future__ import annotations

import argparse
import signal
import sys
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from types import FrameType

import anyio

from .peers import orbit
from .workloads import ECHOES

_TREE = Path(__file__).resolve().parents[2]
_EVERY = 0.001
_LIBRARIES = ("anyio", "asyncio", "trio", "hpack", "hyperframe", "h2", "grpclib", "multidict", "sniffio", "outcome")


def part_of(file: str) -> str:
    """Return the component that a file belongs to."""
    if file.endswith("orbit_net/_rpc/transport/sockets/socket_stream.py"):
        return "sockets, system calls included"
    if file.startswith(str(_TREE / "orbit_net")):
        return f"orbit_net.{Path(file).relative_to(_TREE / 'orbit_net').parts[0].removesuffix('.py')}"
    names = Path(file).parts
    for library in _LIBRARIES:
        if library in names:
            return library
    if file.startswith(str(_TREE / "scripts")):
        return "the benchmark itself"
    return "event loop" if file.endswith("selectors.py") else "other"


class Sampler:
    """A context manager that samples the main thread's running function. POSIX only."""

    def __init__(self) -> None:
        self.samples: Counter[tuple[str, str]] = Counter()

    def _note(self, _: int, frame: FrameType | None) -> None:
        if frame is not None:
            self.samples[frame.f_code.co_filename, frame.f_code.co_qualname] += 1

    def __enter__(self) -> Sampler:
        signal.signal(signal.SIGPROF, self._note)
        signal.setitimer(signal.ITIMER_PROF, _EVERY, _EVERY)
        return self

    def __exit__(self, *_: object) -> None:
        signal.setitimer(signal.ITIMER_PROF, 0)


async def _sample(name: str, seconds: float) -> Counter[tuple[str, str]]:
    async with orbit.serve() as address, orbit.connect(address) as connection:
        await ECHOES[name](connection, seconds / 10)
        with Sampler() as sampler:
            await ECHOES[name](connection, seconds)
    return sampler.samples


def main(arguments: Sequence[str] | None = None) -> int:
    """Print a table of parts, and the functions with the most time."""
    parser = argparse.ArgumentParser(prog="profile_calls", description="Show where the time of a call goes.")
    parser.add_argument("workloads", nargs="*", metavar="WORKLOAD", help=f"of {', '.join(ECHOES)} (one-by-one)")
    parser.add_argument("--loop", choices=("asyncio", "trio"), default="asyncio")
    parser.add_argument("--seconds", type=float, default=5.0, help="length of each workload (default 5)")
    parser.add_argument("--functions", type=int, default=15, help="number of functions to list (default 15)")
    options = parser.parse_args(arguments)
    for name in options.workloads or ["one-by-one"]:
        if name not in ECHOES:
            parser.error(f"{name!r} is none of {', '.join(ECHOES)}")
        samples = anyio.run(_sample, name, options.seconds, backend=options.loop)
        _show(f"{name}, {options.loop}", samples, options.functions)
    return 0


def _show(title: str, samples: Counter[tuple[str, str]], functions: int) -> None:
    parts: Counter[str] = Counter()
    for (file, _), count in samples.items():
        parts[part_of(file)] += count
    total = samples.total() or 1
    print(f"{title}: {total:,} samples", file=sys.stdout)
    for part, count in parts.most_common():
        print(f"  {count / total:6.1%}  {part}")
    print("  most in")
    for (file, function), count in samples.most_common(functions):
        print(f"  {count / total:6.1%}  {part_of(file)}: {function}")
    print()
