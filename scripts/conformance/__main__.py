"""Run the official protobuf conformance runner against our codec: ``python scripts/conformance [--verbose]``.

``--help`` lists the options.
"""

import sys
from pathlib import Path

if __name__ == "__main__":
    sys.path[:0] = [str(Path(__file__).resolve().parents[1])]
    from conformance.command import main

    sys.exit(main())
