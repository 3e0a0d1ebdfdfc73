"""Ten accounts are debited with an integer key, and again with its text. The program counts those with two states.

Changed in 0.8.0: A participant cannot get a second
0.7.0: some
now: none
"""

from contextlib import suppress

import anyio
from _bank import debit, node_of, serving

from orbit_net import orbit_rs as orbit
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import TransactionAborted


async def main():
    resolver = StaticNodeResolver([])
    async with serving(node_of("a", resolver), resolver) as a, serving(node_of("b", resolver), resolver) as b:
        doubled = 0
        for number in range(10):
            for key in (orbit.Int64Key(number), orbit.StringKey(str(number))):
                account = orbit.AddressableReference("Account", key)
                with suppress(TransactionAborted):
                    await debit(a, account)
            doubled += a.state(account) < 100 and b.state(account) < 100
        print("some" if doubled else "none")


anyio.run(main)
