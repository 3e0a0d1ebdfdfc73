"""A field changes from int to str, after which no stored actor can be read.

Changed in 0.5.0: `state check` exits with 1
0.4.0: the check exits with 0
now: the check exits with 1
"""

import io
from contextlib import redirect_stdout
from dataclasses import make_dataclass

from orbit_net.actors import Actor
from orbit_net.cli import main

for kind in (int, str):

    class Wallet(Actor[make_dataclass("Purse", [("balance", kind, kind())])]):
        async def visit(self) -> None: ...

    with redirect_stdout(io.StringIO()):
        status = main(["state", "check", "__main__:Wallet", "--file", "schemas.json", "--write"])
print("the check exits with", status)
