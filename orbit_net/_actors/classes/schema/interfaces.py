"""Finds the changes of an actor's methods that break callers which still run the previous release. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._actors.classes.schema.rules import Finding, Verdict, compare_types

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._actors.classes.schema.schemas import Interface


def broken_calls(old: Interface, new: Interface) -> list[Finding]:
    """Return what fails or is misread when a caller with ``old`` calls ``new``. A schema serves as ``old`` too."""
    found = []
    for method in sorted(old["methods"]):
        if method in new["methods"]:
            found += [*_arguments(old, new, method), *_result(old, new, method)]
        elif not method.startswith("_"):
            found.append((f"{method}()", "the method is removed"))
    return [Finding("caller", path, example) for path, example in dict(found).items()]


def _arguments(old: Interface, new: Interface, method: str) -> Iterator[tuple[str, str]]:
    before, after = (_by_name(one["methods"][method]) for one in (old, new))
    for name, one in before.items():
        path, other = f"{method}({name})", after.get(name)
        if other is None:
            yield path, "the parameter is removed or renamed"
        elif one.get("position") not in (None, other.get("position")):
            yield path, "the parameter has another position"
        else:
            for change in compare_types(old, new, one["type"], other["type"], path):
                if change.verdict is not Verdict.SAFE:
                    yield change.path, _effect(change, "the node")
    for name, one in after.items():
        is_known = "position" in one or "results" in old  # a schema has no keyword-only parameters
        if is_known and "required" in one and "required" not in before.get(name, ()):
            yield f"{method}({name})", "a call without it fails"


def _by_name(parameters: dict[str, Any]) -> dict[str, Any]:
    """Key the parameters by the names that a caller can use."""
    return {
        ("*" if "position" in one else "**") if "repeated" in one else name: one for name, one in parameters.items()
    }


def _result(old: Interface, new: Interface, method: str) -> Iterator[tuple[str, str]]:
    if "results" in old:
        for change in compare_types(new, old, new["results"][method], old["results"][method], f"{method}().result"):
            if change.rule not in ("removed", "widened") and not change.target:
                yield change.path, _effect(change, "the caller")


def _effect(change: Finding, reader: str) -> str:
    if change.target:
        return f"{reader} ignores it, and uses the default of {change.target}"
    effects = {"removed": "ignores it", "added": "gets only its default", "required": "rejects a value without it"}
    other = "may misread its value" if change.verdict is Verdict.ERROR else "rejects some of its values"
    return f"{reader} {effects.get(change.rule, other)}"
