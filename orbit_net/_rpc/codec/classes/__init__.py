"""Completes a generated message class: makes it a dataclass on first use, and keeps its oneofs to one member.

A message class becomes a dataclass only on first use, so a large API is quick to import. Its encoder and decoder are
compiled on first use too. ``orbit-net codec show MODULE:CLASS`` prints them.

Special cases:

- ``(pb.enumvalue.json).string`` of edition 2026: JSON is written with that name, and read with it or the name of the
  value. OpenAPI lists it.
- Two members of a oneof in a constructor: the last argument wins.
- Two members of a oneof in the constructor of a ``@dataclass`` subclass: the member that is declared last wins.
- ``dataclasses.replace`` with another member of a oneof: the member that you pass replaces the one that was set.
- ``WhichOneof``: takes the oneof's proto name and returns the attribute's name; both are typed as literals.

To find the class for a type name, ``Any.unpack`` and JSON search in this order:

1. the imported modules of the same generated folder;
2. the well-known types in ``orbit_net.proto.google.protobuf``, and ``orbit_net.details``;
3. the imported ``_pb2`` modules.

A call of ``parse``, ``from_dict`` or ``from_json`` on a message that you still hold leaves it unchanged. It gives a
``RuntimeWarning`` if that message is empty. Otherwise, or if warnings are errors, it logs a warning once per class. On
CPython, ``Order().parse(data)`` does neither.
"""
