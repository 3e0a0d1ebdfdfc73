"""Measure orbit_net against its peers, on Linux: ``python scripts/bench.py [--quick]``.

The logic is in the package ``benchmarks`` beside this file; ``--help`` lists the options.
"""

import sys
from pathlib import Path

if __name__ == "__main__":
    # measure this source tree, not an installed copy
    sys.path.insert(1, str(Path(__file__).resolve().parents[1]))
    from benchmarks.command import main

    sys.exit(main())
