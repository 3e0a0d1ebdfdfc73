"""Measure how the cost of a call or a connection scales: ``python scripts/bench_scale.py [--quick]``.

The rows are in ``benchmarks/growth.py`` beside this file; ``--help`` lists the options.
"""

import sys
from pathlib import Path

if __name__ == "__main__":
    # measure this source tree, not an installed copy
    sys.path.insert(1, str(Path(__file__).resolve().parents[1]))
    from benchmarks.growth_report import main

    sys.exit(main())
