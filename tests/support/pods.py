"""Runs the manual's deployments as processes, each container or machine in a network namespace of its own.

    python -m support.pods EXAMPLE KIND FOLDER

Commands, variables, addresses and ports come from the manual unchanged. Only the containers' paths move into FOLDER.
The process isolates itself first, and is the host from which probes and clients connect. It needs root.
"""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import time
import urllib.request
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path

from chaos.network import Network

from support.deployment import FOLDER, Deployment
from support.promql import asked_for, read_rules
from support.timeouts import HANG

PROGRAMS = {"orbit-net": [sys.executable, "-m", "orbit_net.cli"], "python": [sys.executable]}


def shell(script, folder):
    """Run commands of the manual, and return their output."""
    return subprocess.check_output(["sh", "-ec", script], cwd=folder, text=True)


def eventually(command, *arguments):
    """Repeat a command until it succeeds, as a probe does, and return its output."""
    deadline = time.monotonic() + HANG
    while (done := command(*arguments)).returncode:
        assert time.monotonic() < deadline, (done.args, done.stdout, done.stderr)
    return done.stdout


def outside(*arguments):
    """Run ``orbit-net`` on the host."""
    return subprocess.run([*PROGRAMS["orbit-net"], *arguments], capture_output=True, text=True, check=False)


def probe(host, grpc):
    eventually(outside, "health", "--plaintext", f"{host}:{grpc['port']}", "--service", grpc["service"])


class Container:
    """A host of the network with a folder, variables and a main process."""

    def __init__(self, site, host, variables, workdir):
        self.host, self.folder, self.variables, self.workdir = host, site.folder / host, variables, workdir
        self._site = site
        (self.folder / "data").mkdir(parents=True)

    def popen(self, command, **options):
        def moved(text):
            return re.sub(r"^/(?=data)", f"{self.folder}/", text)

        variables = {name: moved(value) for name, value in self.variables.items()}
        whole = [*self._site.network.inside(self.host), *PROGRAMS[command[0]], *map(moved, command[1:])]
        return subprocess.Popen(whole, cwd=self.workdir, env={**variables, **self._site.variables}, **options)

    def run(self, command):
        with self.popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
            output = process.communicate()
        return subprocess.CompletedProcess(command, process.returncode, *output)

    def start(self, command):
        self._main = self._site.enter_context(self.popen(command))
        self._site.callback(self._main.kill)

    def stop(self, grace):
        self._main.send_signal(signal.SIGTERM)
        assert self._main.wait(grace) == 0


class Site(ExitStack):
    """A network of the named containers, whose processes end with the block."""

    def __init__(self, folder, hosts):
        super().__init__()
        self.folder = folder
        self.variables = {name: os.environ[name] for name in ("PATH", "PYTHONPATH")}
        self.network = self.enter_context(Network(["host", *hosts], hosts_file=folder / "hosts"))


DEPOSIT = ["Wallet/ann", "deposit", '{"amount": 5}']


def wait_ready(hosts):
    for host in hosts:
        probe(host, {"port": 50051, "service": "readiness"})


def docker(files, folder):
    # In place of Docker, print the words of each command, and the variables that it would take from the shell.
    script = "import json, os, sys; print(json.dumps([sys.argv, dict(os.environ)]))"
    recorder = f'docker() {{ "{sys.executable}" -c "{script}" "$@"; }}'
    calls = [json.loads(line) for line in shell(f"{recorder}\n{files.block('docker build')}", folder).splitlines()]
    runs = {dict(pairwise(words))["--name"]: (words, exported) for words, exported in calls if words[1] == "run"}
    [(name, *command)] = [words[2:] for words, _ in calls if words[1] == "exec"]
    with Site(folder, runs) as site:
        containers = {}
        for host, (words, exported) in runs.items():
            given = [value.partition("=") for flag, value in pairwise(words) if flag == "-e"]
            variables = {key: value or exported[key] for key, _, value in given}
            containers[host] = Container(site, host, files.image_environment() | variables, FOLDER)
            containers[host].start(files.image_command())
        for container in containers.values():
            eventually(container.run, files.health_check())
        wait_ready(runs)
        assert "3 nodes" in eventually(containers[name].run, command)
        containers[name].stop(int(dict(pairwise(runs[name][0]))["--stop-timeout"]))


def systemd(files, folder):
    shell(files.block("cat > secrets"), folder)
    secrets = dict(word.split("=", 1) for word in shlex.split((folder / "secrets").read_text("utf-8")))
    program, *arguments = files.unit_setting("ExecStart").split()
    hosts = ["node-1", "node-2", "node-3"]
    with Site(folder, hosts) as site:
        machines = [Container(site, host, files.unit_environment(host, "/data") | secrets, FOLDER) for host in hosts]
        for machine in machines:
            machine.start([Path(program).name, *arguments])
        wait_ready(hosts)
        invoke = ["orbit-net", "invoke", "--plaintext", "--as-node", "node-1", "node-2:50051", *DEPOSIT]
        assert machines[0].run(invoke).stdout.strip() == "5"
        machines[0].stop(int(files.unit_setting("TimeoutStopSec")))


def kubernetes(files, folder):
    [literal] = re.findall(r"--from-literal=(.*)", files.block("kubectl create secret"))
    secret = dict([shell(f"echo {literal}", folder).strip().split("=")])
    stateful = files.objects()["StatefulSet", "orbit"]["spec"]
    spec = stateful["template"]["spec"]
    [node] = spec["containers"]
    hosts = {f"orbit-{n}": f"orbit-{n}.{stateful['serviceName']}" for n in range(stateful["replicas"])}
    with Site(folder, hosts.values()) as site:
        pods = {
            name: Container(site, host, files.pod_environment(name, secret), FOLDER) for name, host in hosts.items()
        }
        for pod in pods.values():
            pod.start(files.image_command())
        for host in hosts.values():
            for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
                probe(host, node[kind]["grpc"])
        commands = re.findall(r"^kubectl exec (\S+) -- (.*)", files.page, re.MULTILINE)
        status, balance = (pods[name].run(shlex.split(command)).stdout for name, command in commands)
        assert all(name in status for name in hosts), status
        assert balance.strip() == "5"
        invoke = ["orbit-net", "invoke", "--plaintext", "--as-node", "orbit-0", f"{hosts['orbit-1']}:50051"]
        assert "negative" in pods["orbit-0"].run([*invoke, "Wallet/ann", "deposit", '{"amount": -5}']).stderr
        if files.is_embedded:
            assert "UNAUTHENTICATED" in outside("invoke", "--plaintext", invoke[-1], *DEPOSIT).stderr.upper()
        port = stateful["template"]["metadata"]["annotations"]["prometheus.io/port"]
        deadline = time.monotonic() + HANG
        while missing := unexported(files, [f"{host}:{port}" for host in hosts.values()]):
            assert time.monotonic() < deadline, missing
            time.sleep(0.1)
        # The first step of a rollout, which is also that of a rotation of the secret.
        pods["orbit-2"].stop(spec["terminationGracePeriodSeconds"])
        pods["orbit-2"].variables["ORBIT_NET_SECURITY_SECRETS"] += "," + "0f" * 32
        pods["orbit-2"].start(files.image_command())
        probe(hosts["orbit-2"], node["readinessProbe"]["grpc"])
        change = ["orbit-net", "move-leader", "--plaintext", "localhost:50051", "orbit-2"]
        assert "operators" in pods["orbit-0"].run(change).stderr
        eventually(pods["orbit-0"].run, [*change, "--as-node", "orbit-0"])


AFTER_AN_EVENT = re.compile(
    r"grpc_client_call_retries|orbit_breaker_|orbit_server_connections_refused|orbit_invocation_re"
    r"|orbit_reminder_delay|orbit_directory_corrections|orbit_transactions_|orbit_shared_log_"
    r"|orbit_raft_(snapshot|idempotency)"
)
"""The metrics that start with something that this deployment has not done yet, such as a retry or a snapshot."""
OF_AN_ORBIT_NODE = re.compile(r"orbit_state_|orbit_directory_|orbit_actors_activ")
OF_A_GROUP = re.compile(r"orbit_actors_stored")


def unexported(files, addresses):
    """Return the metrics of the alerts, and of the dashboards for actors and Raft, for which no node has a sample."""
    groups = read_rules((FOLDER / "alerts.yml").read_text("utf-8"))["groups"]
    queries = [rule["expr"] for group in groups for rule in group["rules"]]
    for name in ("actors", "raft"):
        panels = json.loads((FOLDER / "dashboards" / f"{name}.json").read_text("utf-8"))["panels"]
        queries += [target["expr"] for panel in panels for target in panel.get("targets", ())]
    wanted = {metric for query in queries for metric in asked_for(query)[0] if ":" not in metric}
    for address in addresses:
        with urllib.request.urlopen(f"http://{address}/metrics") as page:
            wanted -= set(re.findall(r"^\w+", page.read().decode(), re.MULTILINE))
    of_other_kind = OF_AN_ORBIT_NODE if files.is_embedded else OF_A_GROUP
    return sorted(name for name in wanted if not (AFTER_AN_EVENT.match(name) or of_other_kind.match(name)))


if __name__ == "__main__":
    example = {"docker": docker, "systemd": systemd, "kubernetes": kubernetes}[sys.argv[1]]
    example(Deployment(sys.argv[2]), Path(sys.argv[3]))
