"""The interactive state of ``orbit-net top`` (selection, sorting, scrolling) and its key bindings."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence


KEYS: Final = "↑↓ select   Enter details   Esc back   s sort by next column   r reverse   q quit"


@dataclass(frozen=True, slots=True)
class View:
    """The view state. ``chosen`` and ``inside`` are node targets, so the selection survives sorting."""

    chosen: str = ""
    inside: str = ""
    """The node whose details are shown; empty for the cluster overview."""
    sort: int = 0
    """The column that rows are sorted by."""
    is_reversed: bool = False
    line: int = 0
    """The scroll position in the detail view."""
    is_over: bool = False

    def press(self, key: str, targets: Sequence[str]) -> View:
        """Return the view after a key press. ``targets`` are the nodes in screen order."""
        action = _ACTIONS.get(key)
        return self if action is None else action(self, targets)


def _move(steps: int) -> Callable[[View, Sequence[str]], View]:
    def move(view: View, targets: Sequence[str]) -> View:
        if view.inside:
            return replace(view, line=max(0, view.line + steps))
        if not targets:
            return view
        last = len(targets) - 1
        place = targets.index(view.chosen) + steps if view.chosen in targets else 0 if steps > 0 else last
        return replace(view, chosen=targets[min(max(place, 0), last)])

    return move


def _enter(view: View, targets: Sequence[str]) -> View:
    chosen = view.chosen if view.chosen in targets else targets[0] if targets else ""
    return view if view.inside else replace(view, chosen=chosen, inside=chosen, line=0)


def _leave(view: View, _: Sequence[str]) -> View:
    return replace(view, inside="", line=0)


def _sort(steps: int) -> Callable[[View, Sequence[str]], View]:
    return lambda view, _: replace(view, sort=view.sort + steps)


def _reverse(view: View, _: Sequence[str]) -> View:
    return replace(view, is_reversed=not view.is_reversed)


def _quit(view: View, _: Sequence[str]) -> View:
    return replace(view, is_over=True)


_ACTIONS: Final[Mapping[str, Callable[[View, Sequence[str]], View]]] = {
    "up": _move(-1),
    "k": _move(-1),
    "down": _move(1),
    "j": _move(1),
    "page up": _move(-10),
    "page down": _move(10),
    "enter": _enter,
    "right": _enter,
    "escape": _leave,
    "left": _leave,
    "backspace": _leave,
    "s": _sort(1),
    "S": _sort(-1),
    "r": _reverse,
    "q": _quit,
}
