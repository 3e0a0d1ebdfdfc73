"""Proves that orbit_net runs without compiled code: ``python scripts/pure WHEEL VENV``."""

import sys
from pathlib import Path

if __name__ == "__main__":
    sys.path[:0] = [str(Path(__file__).resolve().parents[1])]
    from pure.command import main

    sys.exit(main())
