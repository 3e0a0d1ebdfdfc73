"""Repeat the suite on an overloaded machine: ``python scripts/flaky RUNS [--seed N] [-- PYTEST-ARGUMENT...]``.

Four tests run per core, and random processes are paused. A test that fails only here depends on timing or has found a
race. A run's seed also seeds the library's jitter: reproduce it with ``TEST_ORBIT_NET_SEED=n pytest ...``.
"""

import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

if __name__ == "__main__":
    sys.path[:0] = [str(ROOT / "scripts")]
    from flaky.command import main

    sys.exit(main(ROOT))
