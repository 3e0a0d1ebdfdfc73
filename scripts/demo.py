"""Run three nodes under load, destroy the leader's disk, restart all nodes, and audit the payments."""

import sys

from demonstration.command import main

if __name__ == "__main__":
    sys.exit(main())
