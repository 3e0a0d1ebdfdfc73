"""A default codec reads 200,000 short strings, which take a quarter of the size limit.

Changed in 0.5.0: The default limit on elements
0.4.0: rejected
now: 200000
"""

from orbit_net.codec import Codec
from orbit_net.errors import DecodeError
from orbit_net.proto.google.protobuf import FieldMask

try:
    print(len(Codec().decode(bytes(FieldMask(paths=["abc"] * 200_000)), FieldMask).paths))
except DecodeError:
    print("rejected")
