"""The option ``--config`` of the commands that work on an ``OrbitNode``'s folder or store."""

from pathlib import Path
from typing import Annotated

import typer

from orbit_net._base.switches import FILE_VARIABLE

ConfigFile = Annotated[
    Path | None, typer.Option(metavar="FILE", envvar=FILE_VARIABLE, help="The configuration of the node, in TOML.")
]
