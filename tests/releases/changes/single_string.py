"""A node's actor types are given as one string.

Changed in 0.6.0: A single string counts as a list of one
0.5.0: C a r t
now: Cart
"""

from orbit_net.model import NodeCapabilities

print(*NodeCapabilities("Cart").addressable_types)
