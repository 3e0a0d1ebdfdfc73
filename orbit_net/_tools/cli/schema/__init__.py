"""Protobuf descriptors and dynamic messages, for commands that work without generated code.

Descriptors come from server reflection (``reflection``) or from files, as the command line's ``options`` choose.
``symbols`` indexes their names, ``schema`` looks names up and builds message classes, ``method`` describes a method,
and ``message_formats`` parses and prints messages. ``proto_text`` prints declarations in ``.proto`` syntax, and
``template`` builds JSON templates.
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
