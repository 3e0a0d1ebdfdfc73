"""What services and messages look like, for commands that have no generated code of them.

Descriptors come from the server (``reflection``), or from files (``files``); what they lack and everybody has is in
``known_files``. ``symbols`` tells what a name stands for, ``schema`` finds it and makes message classes, ``method`` is
what a call needs, and ``message_formats`` reads and writes messages. ``proto_text`` writes declarations as they stand
in a ``.proto`` file, ``template`` has all fields of a message, and ``options`` is what a user says of all this.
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
