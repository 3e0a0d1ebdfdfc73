"""The fallback rule, which names the protobuf declarations whose usual Python name is invalid or taken.

A name that is a keyword, is reserved or is already taken gets underscores appended until it is free. A name that starts
with a digit, or with several underscores, is first changed to start with exactly one underscore.

=========================================================  =====================================
Proto                                                      Python
=========================================================  =====================================
``string from``, ``message None``, ``package aws.lambda``  ``from_``, ``None_``, ``aws.lambda_``
the inherited attributes ``string load``, ``rpc Channel``  ``load_``, ``channel_``
``string __x``, ``enum Level { LEVEL_1 = 0; }``            ``_x``, ``Level._1``
``string _`` and ``string __``                             ``_`` and ``_0``
``OrderStatus`` and the nested ``Order.Status``            ``OrderStatus`` and ``OrderStatus_``
``rpc get_user`` and ``rpc GetUser``                       ``get_user`` and ``get_user_``
``service Shop`` and ``service shop``                      ``ShopStub`` and ``Shop_Stub``
the stubs of ``acme``, beside a package ``acme.services``  ``acme.services_``
=========================================================  =====================================

If two declarations would get the same Python name, one keeps it and the other gets a fallback. The first of these rules
that applies decides which one keeps it:

1. A package wins over a class or a stub module.
2. The declaration that is spelled exactly that way in the proto wins.
3. A declaration that needs no fallback wins.
4. The less deeply nested declaration wins.
5. The first in ASCII order wins.

The order of the files does not matter.
"""

from __future__ import annotations

import keyword
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

__all__ = ["assign_names"]


def assign_names(usual: Mapping[str, str], is_reserved: Callable[[str], bool] = lambda _: False) -> dict[str, str]:
    """Return a distinct, valid Python name for each proto name of one scope, whatever their order.

    Args:
        usual: The name that the casing rules give to each proto name, which has dots if it is nested.
        is_reserved: Whether the scope cannot have a name.
    """
    owners: dict[str, str] = {}

    def free(name: str) -> str:
        while name in owners or keyword.iskeyword(name) or is_reserved(name):
            name += "0" if name == "_" else "_"  # no name may start with two underscores
        return name

    wanted = {proto: free(_valid_start(name)) for proto, name in usual.items()}
    ranked = sorted(usual, key=lambda one: (wanted[one] != one, wanted[one] != usual[one], one.count("."), one))
    # Two rounds, so that the loser of a collision never takes the name of a third declaration.
    losers = [proto for proto in ranked if owners.setdefault(wanted[proto], proto) != proto]
    for proto in losers:
        wanted[proto] = free(wanted[proto])
        owners[wanted[proto]] = proto
    return wanted


def _valid_start(name: str) -> str:
    # In a class, Python mangles ``__x`` and gives ``__x__`` a meaning of its own.
    return name if name[:1].isalpha() else f"_{name.lstrip('_')}"
