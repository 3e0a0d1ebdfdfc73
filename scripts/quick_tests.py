"""Run the quick tier in two processes, each on half of the files (``make test``). Arguments go to pytest.

xdist would collect all files in each worker, which takes a third of the time. Rewriting the assertions takes another
tenth in a fresh clone. So they stay plain, and failed tests run again to show the values. They count as failed anyway.
"""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
import time
from collections import Counter

PYTEST = (sys.executable, "-P", "-m", "pytest", "-q", "--tier=quick")
TESTS_FAILED = 1
NO_TESTS = 5
"""pytest's exit status if a selection such as ``-k`` leaves a half without tests."""
MAX_EXPLAINED = 5
"""Failed tests of one half that run again. More usually have one cause, and each may wait for a timeout."""


def half(number: int, arguments: list[str]) -> list[str]:
    """Return the command for one half. Each has its own cache, which records the failed tests."""
    return [*PYTEST, f"--shard={number}/2", f"--override-ini=cache_dir=.pytest_cache/half-{number}", *arguments]


def counts_in(output: str) -> Counter[str]:
    """Return the numbers in pytest's last summary line, by outcome."""
    summaries = re.findall(r"^(.*) in [\d.]+s\b", re.sub(r"\x1b\[[\d;]*m", "", output), re.MULTILINE)
    pairs = re.findall(r"(\d+) ([a-z ]+)", summaries[-1]) if summaries else []
    return Counter({outcome: int(number) for number, outcome in pairs})


def main(arguments: list[str]) -> int:
    started = time.monotonic()
    plain = ["--assert=plain", "--cache-clear", *arguments]
    with tempfile.TemporaryFile() as kept:
        # The second half's output follows that of the first, which shows the progress.
        with (
            subprocess.Popen(half(2, plain), stdout=kept, stderr=subprocess.STDOUT) as second,
            subprocess.Popen(half(1, plain), stdout=subprocess.PIPE) as first,
        ):
            outputs = [relay(first.stdout)]
        kept.seek(0)
        outputs.append(relay(kept))
    for number, process in enumerate((first, second), start=1):
        if process.returncode == TESTS_FAILED:
            print(f"Repeating the failed tests of half {number}, to show the values in their assertions:", flush=True)
            subprocess.run(half(number, [*arguments, "--last-failed", f"--maxfail={MAX_EXPLAINED}"]), check=False)
    total = sum(map(counts_in, outputs), Counter())
    summary = ", ".join(f"{number} {outcome}" for outcome, number in total.items())
    print(f"both halves: {summary or 'no tests ran'} in {time.monotonic() - started:.0f}s")
    statuses = {first.returncode, second.returncode}
    if failures := statuses - {0, NO_TESTS}:
        print(f"FAILED: pytest exited with status {' and '.join(map(str, sorted(failures)))}")
        return 1
    return min(statuses)


def relay(source) -> str:
    """Copy a binary file to the output as it arrives, and return its text."""
    chunks = []
    while chunk := source.read1():
        sys.stdout.buffer.write(chunk)
        sys.stdout.flush()
        chunks.append(chunk)
    return b"".join(chunks).decode(errors="replace")


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:  # the terminal has interrupted both processes too
        sys.exit(130)
