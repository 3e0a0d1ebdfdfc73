"""What ``orbit-net status`` and ``top`` know of a cluster: reports in, screens out, and nothing of terminals.

But for ``picture`` and ``keyboard``, which know a terminal, and ``watch``, which asks the nodes.
"""

from orbit_net._tools.cli.cluster.node_list import NodeList
from orbit_net._tools.cli.cluster.node_status import LastReports
from orbit_net._tools.cli.cluster.table import Screen
from orbit_net._tools.cli.cluster.view import View

__all__ = ["LastReports", "NodeList", "Screen", "View"]
