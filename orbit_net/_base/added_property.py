"""A property that is added to a released class, whose subclasses may already assign an attribute of that name."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any


class _AddedProperty(property):
    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, instance: Any, owner: type | None = None) -> Any:
        if instance is not None and self._name in vars(instance):
            return vars(instance)[self._name]
        return super().__get__(instance, owner)

    def __set__(self, instance: Any, value: Any) -> None:
        vars(instance)[self._name] = value


if TYPE_CHECKING:
    added_property = property
else:
    added_property = _AddedProperty
