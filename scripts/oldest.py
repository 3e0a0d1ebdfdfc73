"""Print constraints.txt with the oldest version that pyproject.toml allows of each dependency.

The arguments name the extras whose dependencies count too.
"""

import sys
import tomllib
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).resolve().parent.parent


def oldest(extras: list[str]) -> dict[str, str]:
    """Return the lower bound of each dependency."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    optional = [line for extra in extras for line in project["optional-dependencies"][extra]]
    wanted = [one for one in map(Requirement, project["dependencies"] + optional) if one.name != project["name"]]
    here = [one for one in wanted if one.marker is None or one.marker.evaluate()]
    return {one.name: next(each.version for each in one.specifier if each.operator == ">=") for one in here}


if __name__ == "__main__":
    bounds = oldest(sys.argv[1:])
    for line in (ROOT / "constraints.txt").read_text("utf-8").splitlines():
        name = line.partition("==")[0]
        print(f"{name}=={bounds[name]}" if name in bounds else line)
