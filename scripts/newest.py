"""Print constraints.txt with the newest pure wheels that pyproject.toml allows: ``newest.py INTERPRETER``.

pytest and its plugins keep their pins, because they are not what a user of the package installs.
"""

import sys

from lock import ROOT, newest

PURE = ("--only-binary=:all:", "--platform=any", "--implementation=py", "--abi=none")

if __name__ == "__main__":
    pins = (ROOT / "constraints.txt").read_text("utf-8").splitlines(keepends=True)
    kept = [pin for pin in pins if pin.startswith("pytest")]
    sys.stdout.writelines(newest("pure", kept=kept, python=sys.argv[1], options=PURE))
