"""The name of an actor on the command line: ``TYPE/KEY``, and the option ``--key-type``.

The ``state`` commands and ``invoke`` name an actor as ``TYPE/KEY``, or as ``TYPE`` if it has no key. A key that is not
a string needs the option ``--key-type``. ``list`` prints that option for each actor that needs it.

=======================================  ==========================================
Key in Python                            Command line
=======================================  ==========================================
``"5"``                                  ``Wallet/5``
``5``                                    ``Wallet/5 --key-type int``
``Int32Key(5)``                          ``Wallet/5 --key-type int32``
a ``UUID``                               its string, in lower case and with hyphens
any, by the ``id`` in ``--json`` output  ``'Wallet/ann%20lee' --key-type id``
=======================================  ==========================================
"""

import re
from enum import StrEnum
from typing import Annotated

import typer

from orbit_net._actors.state.ids import actor_of
from orbit_net._tools.cli.encoding import argument_text
from orbit_net._tools.cli.failure import CommandError
from orbit_net.errors import ConfigurationError
from orbit_net.model import AddressableReference, Int32Key, Int64Key, key_of


class KeyType(StrEnum):
    """The ways to read KEY. It is never guessed: ``Wallet/5`` and ``Wallet/#5`` are valid names of string keys."""

    STRING = "string"
    INT = "int"
    INT32 = "int32"
    ID = "id"


ActorName = Annotated[str, typer.Argument(metavar="TYPE/KEY", help="The actor; TYPE alone for one without a key.")]
KeyTypeOption = Annotated[
    KeyType,
    typer.Option("--key-type", help="The type of KEY. 'int' is Python's; 'id' takes an ID from 'state list --json'."),
]


def reference_in(name: str, key_type: KeyType) -> AddressableReference:
    """Return the actor that an argument names. Raises :class:`CommandError`."""
    name = argument_text(name)
    if key_type is KeyType.ID:
        if (reference := actor_of(name)) is None:
            raise CommandError(f"{name!r} is not the ID of an actor, such as 'Wallet/ann%20lee' or 'Wallet/#5'", 2)
        return reference
    kind, slash, key = name.partition("/")
    try:
        if key_type is KeyType.STRING:
            return AddressableReference(kind, key_of(key if slash else None))
        if not re.fullmatch(r"-?[0-9]{1,40}", key):
            raise CommandError(f"--key-type {key_type} needs an integer key, as in {kind}/5; it is {key!r}", 2)
        return AddressableReference(kind, (Int64Key if key_type is KeyType.INT else Int32Key)(int(key)))
    except ConfigurationError as error:
        raise CommandError(str(error), 2) from None
