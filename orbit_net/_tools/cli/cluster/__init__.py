"""What ``orbit-net status`` and ``top`` know of a cluster: reports in, screens out, and nothing of terminals.

But for ``picture`` and ``keyboard``, which know a terminal, and ``watch``, which asks the nodes.
"""

from orbit_net._tools.cli.cluster.census import Census
from orbit_net._tools.cli.cluster.sighting import Sighting
from orbit_net._tools.cli.cluster.table import Screen
from orbit_net._tools.cli.cluster.view import View

__all__ = ["Census", "Screen", "Sighting", "View"]
