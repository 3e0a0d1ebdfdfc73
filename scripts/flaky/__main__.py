"""Repeats the suite on a machine made slow: ``python scripts/flaky RUNS [--seed N] [-- PYTEST-ARGUMENT...]``.

Four tests at a time want each core, and one process of the run after the other is stopped for a while, at random. A
test that fails here and not alone hangs on real time being short: mend the test, or the race. The seed of a run is also
that of the library's jitter: ``TEST_ORBIT_NET_SEED=n pytest ...`` repeats it.
"""

import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

if __name__ == "__main__":
    sys.path[:0] = [str(ROOT / "scripts")]
    from flaky.command import main

    sys.exit(main(ROOT))
