"""The ``orbit-net`` command. ``python -m orbit_net.cli`` runs it too."""

import sys

from orbit_net._tools.cli import main

__all__ = ["main"]

if __name__ == "__main__":
    sys.exit(main())
