"""Protobuf descriptors and dynamic messages, for commands that work without generated code.

The descriptors come from server reflection or from files. The main modules are:

- ``options`` has the command-line options that choose between those two sources.
- ``reflection`` fetches descriptors from a server.
- ``symbols`` lists the names that a descriptor declares.
- ``schema`` looks names up, and builds message classes.
- ``method`` describes a gRPC method.
- ``message_formats`` parses and prints messages.
- ``proto_text`` prints declarations in ``.proto`` syntax.
- ``template`` builds JSON templates of messages.
"""

from orbit_net._tools.cli.schema.method import DescribedMethod, find_method
from orbit_net._tools.cli.schema.options import SchemaOptions, open_schema
from orbit_net._tools.cli.schema.proto_text import proto_text
from orbit_net._tools.cli.schema.schema import Schema
from orbit_net._tools.cli.schema.symbols import Symbol
from orbit_net._tools.cli.schema.template import template

__all__ = [
    "DescribedMethod",
    "Schema",
    "SchemaOptions",
    "Symbol",
    "find_method",
    "open_schema",
    "proto_text",
    "template",
]
