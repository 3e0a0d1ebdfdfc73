"""Show where the time of a call goes: ``python scripts/profile_calls.py [WORKLOAD...] [--loop asyncio|trio]``.

The logic is in ``benchmarks/profile.py`` beside this file; ``--help`` lists the options.
"""

import sys
from pathlib import Path

if __name__ == "__main__":
    # measure this source tree, not an installed copy
    sys.path.insert(1, str(Path(__file__).resolve().parents[1]))
    from benchmarks.profile import main

    sys.exit(main())
