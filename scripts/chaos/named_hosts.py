"""Three wallet nodes with default settings, and their etcd and PostgreSQL, each on a named host of its own."""

from __future__ import annotations

import subprocess
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from administration.cluster import PORT
from anyio.to_thread import run_sync
from clusters.etcd import etcd_command, find_etcd
from clusters.processes import Processes

from chaos.network import Network
from chaos.scenario import Trial
from chaos.wallets import Deployment
from support.postgres_server import Postgres, postgres

NODES: Final = "abc"
ETCD: Final = "etcd"
POSTGRES: Final = "postgres"
_FILE: Final = """\
[node]
name = "{name}"
data = "{name}"
insecure = true  # in a network namespace of its own

[peers]
{peers}

[directory]
kind = "{directory}"
{settings}
"""


class NamedHosts(Deployment):
    """Nodes that know each other, and ``database`` and etcd if there is one, only by name."""

    def __init__(self, trial: Trial, network: Network, database: Postgres | None, etcd: Processes) -> None:
        self.network = network
        self._database = database
        self._etcd = etcd
        if database is None:
            super().__init__(trial, NODES, "raft", settings="")
        else:
            url = database.url("postgres", host=POSTGRES)
            settings = f'endpoints = ["{ETCD}:2379"]\n[state]\npostgres = "{url}"'
            super().__init__(trial, NODES, "etcd", settings=settings)
            self._start_etcd()

    def address(self, name: str) -> str:
        return f"{name}:{PORT}"

    def configure_store(self, names: str, settings: str) -> None:
        """Write configuration files that change no timeout."""
        peers = "\n".join(f'{peer} = "{self.address(peer)}"' for peer in self.names)
        for name in names:
            text = _FILE.format(name=name, peers=peers, directory=self.directory, settings=settings)
            (self.folder / f"{name}.toml").write_text(text, "utf-8")

    def start(self, names: Iterable[str], **options) -> None:
        for name in names:
            with self.network.entered(name):
                super().start(name, **options)

    def _start_etcd(self) -> None:
        command = etcd_command(find_etcd(), ETCD, self.folder / ETCD, "0.0.0.0:2379", {ETCD: "127.0.0.1:2380"})
        self._etcd.start(ETCD, [*self.network.inside(ETCD), *command], output=subprocess.DEVNULL)

    def _start_database(self) -> None:
        with self.network.entered(POSTGRES):
            self._database.start()

    async def leader(self) -> str:
        """Return Raft's leader if there is one, else any node."""
        return await self._victim()

    async def power_off(self, host: str) -> None:
        """End a host's process. No peer gets a FIN or a RST."""
        self.network.unplug(host)
        if host == POSTGRES:
            await run_sync(self._database.kill)
        elif host == ETCD:
            self._etcd.kill(ETCD)
        else:
            self.kill(host)

    async def bring_back(self, host: str) -> None:
        """Start a host's process with its data, under its name at another address."""
        self.network.replace(host)
        if host == POSTGRES:
            await run_sync(self._start_database)
        elif host == ETCD:
            self._start_etcd()
        else:
            self.start(host, loop=self._loop)


@contextmanager
def named_hosts(trial: Trial, *, has_servers: bool) -> Iterator[NamedHosts]:
    """Make this process the host ``client`` of a new network, for good. The nodes are not started yet."""
    names = ["client", *NODES, *([ETCD, POSTGRES] if has_servers else [])]
    with ExitStack() as stack:
        network = stack.enter_context(Network(names, seed=trial.seed, hosts_file=trial.directory / "hosts"))
        database = None
        if has_servers:
            with network.entered(POSTGRES):
                rules = "host all all 10.0.0.0/24 scram-sha-256"
                database = stack.enter_context(postgres(rules=rules, listen_addresses="*"))
        yield stack.enter_context(NamedHosts(trial, network, database, stack.enter_context(Processes())))
