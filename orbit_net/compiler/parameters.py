"""Parses the options of the protoc plugin ``protoc-gen-orbit_net``, from ``--orbit_net_opt`` or buf's ``opt``."""

from __future__ import annotations

import keyword
from dataclasses import dataclass, fields

from orbit_net.compiler.errors import CompileError

__all__ = ["Parameters"]


@dataclass(frozen=True, slots=True)
class Parameters:
    """How to generate."""

    # One name for all packages, so that an import of stubs can be guessed; not a name that betterproto2 writes.
    module: str = "services"
    # The plugin alone leaves them to betterproto2's plugin beside it, which knows proto3 only.
    messages: bool = False
    # Whether the folder of the output is one that Python imports from, and not a package.
    on_path: bool = False
    # The folder of the output, which protoc and buf do not pass to a plugin.
    out: str = ""
    # Patterns for the full names of fields. The plugin's option may be repeated.
    arrays: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        if not self.module.isidentifier() or keyword.iskeyword(self.module):
            raise CompileError(f"module={self.module!r} is not a name that Python can import")
        if self.arrays and not self.messages:
            raise CompileError("the plugin option arrays requires the option messages: add messages")
        if self.module in ("__init__", "message_pool"):
            raise CompileError(f"module={self.module!r} would overwrite a generated message module")

    @classmethod
    def parse(cls, text: str) -> Parameters:
        """Read options that are separated by commas. Raises CompileError for an unknown one."""
        values: dict[str, str] = {}
        arrays = []
        for option in filter(None, text.split(",")):
            key, _, value = option.partition("=")
            if key == "arrays":
                arrays.append(value)
                continue
            if key not in {field.name for field in fields(cls)} or (
                key not in ("module", "out") and value not in ("", "true")
            ):
                known = "module=NAME, out=DIR, arrays=FIELD, messages and on_path"
                raise CompileError(f"unknown option {option!r}; known are {known}")
            if key in values:
                raise CompileError(f"option {key!r} is given twice")
            values[key] = value
        module, out = values.get("module", cls().module), values.get("out", "")
        return cls(module, "messages" in values, "on_path" in values, out, tuple(arrays))
