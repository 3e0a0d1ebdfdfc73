"""Run three nodes under load, kill the leader, restart all nodes, and verify that no call is lost."""

import sys

from demonstration.command import main

if __name__ == "__main__":
    sys.exit(main())
