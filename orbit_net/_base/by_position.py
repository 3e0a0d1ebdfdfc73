"""A decorator for the methods of a protocol that users implement and the library calls."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar, overload

if TYPE_CHECKING:
    from collections.abc import Callable

S = TypeVar("S")
A = TypeVar("A")
B = TypeVar("B")
C = TypeVar("C")
R = TypeVar("R")


@overload
def by_position(method: Callable[[S, A], R]) -> Callable[[S, A], R]: ...
@overload
def by_position(method: Callable[[S, A, B], R]) -> Callable[[S, A, B], R]: ...
@overload
def by_position(method: Callable[[S, A, B, C], R]) -> Callable[[S, A, B, C], R]: ...
def by_position(method: Any) -> Any:
    """Hide the names of a method's parameters from type checkers, so that an implementation may choose its own.

    A ``/`` would do that too, but would also break a program that calls the inherited method with keywords.
    """
    return method
