"""Print constraints.txt with the oldest version that pyproject.toml allows of each dependency."""

import tomllib
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).resolve().parent.parent


def oldest() -> dict[str, str]:
    """Return the lower bound of each dependency."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    wanted = map(Requirement, [*project["dependencies"], *project["optional-dependencies"]["trio"]])
    here = [one for one in wanted if one.marker is None or one.marker.evaluate()]
    return {one.name: next(each.version for each in one.specifier if each.operator == ">=") for one in here}


if __name__ == "__main__":
    bounds = oldest()
    for line in (ROOT / "constraints.txt").read_text("utf-8").splitlines():
        name = line.partition("==")[0]
        print(f"{name}=={bounds[name]}" if name in bounds else line)
