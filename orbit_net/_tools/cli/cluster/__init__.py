"""The model and views behind ``orbit-net status`` and ``top``: node reports are turned into tables.

The modules ``status`` and ``top`` are the commands themselves. Of the other modules, only ``picture`` renders for the
terminal, and only ``watch`` uses the network.
"""

from orbit_net._tools.cli.cluster.node_list import NodeList
from orbit_net._tools.cli.cluster.table import Screen
from orbit_net._tools.cli.cluster.view import View

__all__ = ["NodeList", "Screen", "View"]
