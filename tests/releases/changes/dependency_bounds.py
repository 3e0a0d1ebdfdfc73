"""An installer looks for the newest allowed versions of packages whose internals the library uses.

Changed in 0.4.0: hpack, pg8000 and trio are bounded
0.3.0: may be untested: ['hpack', 'pg8000', 'trio']
now: may be untested: []
"""

import tomllib
from itertools import chain
from pathlib import Path

from packaging.requirements import Requirement

import orbit_net

FUTURE = {"hpack": "4.999", "pg8000": "1.999", "trio": "0.999"}
project = tomllib.loads((Path(orbit_net.__file__).parents[1] / "pyproject.toml").read_text("utf-8"))["project"]
requirements = map(Requirement, chain(project["dependencies"], *project["optional-dependencies"].values()))
allowed = {one.name: one.specifier for one in requirements}
print("may be untested:", [name for name, version in FUTURE.items() if version in allowed[name]])
