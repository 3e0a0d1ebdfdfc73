"""Parses the options of the protoc plugin ``protoc-gen-orbit_net``, from ``--orbit_net_opt`` or buf's ``opt``."""

from __future__ import annotations

import keyword
from dataclasses import dataclass, fields

from .errors import CompileError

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

    def __post_init__(self) -> None:
        if not self.module.isidentifier() or keyword.iskeyword(self.module):
            raise CompileError(f"module={self.module!r} is not a name that Python can import")
        if self.module in ("__init__", "message_pool"):
            raise CompileError(f"module={self.module!r} would overwrite a generated message module")

    @classmethod
    def parse(cls, text: str) -> Parameters:
        """Read options that are separated by commas. Raises CompileError for an unknown one."""
        values: dict[str, str] = {}
        for option in filter(None, text.split(",")):
            key, _, value = option.partition("=")
            if key not in {field.name for field in fields(cls)} or (
                key not in ("module", "out") and value not in ("", "true")
            ):
                raise CompileError(f"unknown option {option!r}; known are module=NAME, out=DIR, messages and on_path")
            if key in values:
                raise CompileError(f"option {key!r} is given twice")
            values[key] = value
        return cls(values.get("module", cls().module), "messages" in values, "on_path" in values, values.get("out", ""))
