"""Makes up a state that fits a schema, so that the schema check can try the upgrade steps on it. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit_net._actors.classes.encoding.tags import INLINE

if TYPE_CHECKING:
    from orbit_net._actors.classes.schema.schemas import ActorSchema

_MAX_OBJECTS: Final = 64
_SCALARS: Final = {
    "None": None,
    "bool": True,
    "float": 1234.5,
    "timedelta": 90.0,
    "str": "aB cD",
    "string": "aB cD",
    "bytes": "YWJj",
    "Decimal": "1234.5",
    "UUID": "12345678-1234-4234-8234-123456789abc",
    "date": "2026-01-02",
    "time": "09:00:00",
    "datetime": "2026-01-02T09:00:00",
}


def sample_of(schema: ActorSchema) -> Any:
    """Return the JSON of a state without zeros, which most conversions would leave as they are."""
    budget = iter(range(_MAX_OBJECTS))

    def first(described: Any, parents: tuple[str, ...]) -> Any:
        return next(iter(values(described, parents)), None)

    def values(described: Any, parents: tuple[str, ...], *, tagged: bool = False) -> list[Any]:
        """Return a value for each member of a type."""
        if isinstance(described, str):
            return [_SCALARS.get(described.removeprefix("proto."), 1234)]
        [(kind, body)] = described.items()
        if kind == "union":
            tagged = sum(one != "None" for one in body) > 1
            return [value for one in body for value in values(one, parents, tagged=tagged)]
        if kind == "dict":
            return [{str(first(body[0], parents)): one for one in values(body[1], parents)[:1]}]
        if kind == "tuple":
            return [[first(one, parents) for one in body]]
        if kind != "class":
            return list(body) if kind == "literal" else [values(body, parents)]
        found = schema["classes"][body]
        if "members" in found:
            return sorted(found["members"].values() if found["kind"] == "enum" else found["members"], key=repr)[::-1]
        if body in parents or next(budget, None) is None:
            return []
        ordered = sorted(found["fields"].items(), key=lambda item: (item[1].get("position", 0), item[0]))
        fields = {name: first(one["type"], (*parents, body)) for name, one in ordered}
        if tagged and found["kind"] == "dataclass":
            fields[INLINE] = found.get("name", body)
        return [list(fields.values()) if found["kind"] == "NamedTuple" else fields]

    return first(schema["state"], ())
