"""Inject faults into real clusters and report invariant violations: ``python scripts/chaos [SCENARIO…]``."""

import sys
from pathlib import Path

if __name__ == "__main__":
    root = Path(__file__).resolve().parents[2]
    sys.path[1:1] = [str(root / "scripts"), str(root / "tests")]
    from chaos.command import main

    sys.exit(main())
