"""Runs the manual's Docker and Kubernetes examples as processes, each container in a network namespace of its own.

    python -m support.pods EXAMPLE FOLDER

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

import yaml
from chaos.network import Network

from support.timeouts import HANG

DOCS = Path(__file__).parents[2] / "docs"
DOCKERFILE = (DOCS / "deploy/Dockerfile").read_text("utf-8").replace("\\\n", " ")
DEPLOYMENT = (DOCS / "operations/orbit-node.md").read_text("utf-8").replace("\\\n", " ")
PROGRAMS = {"orbit-net": [sys.executable, "-m", "orbit_net.cli"], "python": [sys.executable]}


def instruction(name):
    """Return the arguments of the Dockerfile's last instruction of a kind."""
    return re.findall(rf"^{name} (.*)", DOCKERFILE, re.MULTILINE)[-1]


def arguments_of(start, page):
    """Return the rest of the manual's command that begins with ``start``, as a shell expands it."""
    [rest] = re.findall(rf"{start} ([^`\n]*)", page)
    return subprocess.check_output(["sh", "-c", f"printf '%s\\n' {rest}"], text=True).splitlines()


def secret_of(page):
    """Return the keys and values of the Secret that a page creates."""
    _, literal = arguments_of("kubectl create secret generic", page)
    return dict([literal.removeprefix("--from-literal=").split("=")])


def manifests(path):
    return {one["kind"]: one for one in yaml.safe_load_all((DOCS / path).read_text("utf-8"))}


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

    def write(self, path, text):
        file = self.folder / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text, "utf-8")

    def popen(self, command, **options):
        def moved(text):
            return re.sub(r"^/(?=data|etc|tls)", f"{self.folder}/", text)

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


def image_container(site, host, variables):
    of_image = dict(word.split("=", 1) for word in shlex.split(instruction("ENV")))
    return Container(site, host, of_image | variables, DOCS / "deploy")


IMAGE_COMMAND = json.loads(instruction("ENTRYPOINT")) + json.loads(instruction("CMD"))
DEPOSIT = ["Account/ann", "deposit", '{"amount": 5}']


def docker(folder):
    flags = arguments_of("docker run", DEPLOYMENT)
    pairs = list(pairwise(flags))
    variables = dict(value.split("=", 1) for flag, value in pairs if flag == "-e")
    published = "container:" + dict(pairs)["-p"].partition(":")[2]
    with Site(folder, ["container"]) as site:
        container = image_container(site, "container", variables)
        container.start(IMAGE_COMMAND)
        eventually(container.run, json.loads(instruction("HEALTHCHECK").partition("CMD ")[2]))
        assert outside("invoke", "--plaintext", published, *DEPOSIT).stdout.strip() == "5"
        container.stop(int(dict(pairs)["--stop-timeout"]))


def kubernetes(folder):
    objects, secret = manifests("deploy/kubernetes.yaml"), secret_of(DEPLOYMENT)
    stateful = objects["StatefulSet"]["spec"]
    spec = stateful["template"]["spec"]
    [node] = spec["containers"]
    hosts = {f"orbit-{n}": f"orbit-{n}.{stateful['serviceName']}" for n in range(stateful["replicas"])}

    def value(variable, name):
        match variable.get("valueFrom"):
            case {"fieldRef": {"fieldPath": "metadata.name"}}:
                return name
            case {"secretKeyRef": {"key": key}}:
                return secret[key]
        return variable["value"]

    with Site(folder, hosts.values()) as site:
        pods = {}
        for name, host in hosts.items():
            pod = pods[name] = image_container(site, host, {one["name"]: value(one, name) for one in node["env"]})
            pod.write(pod.variables["ORBIT_NET_CONFIG"], objects["ConfigMap"]["data"]["node.toml"])
            pod.start(IMAGE_COMMAND)
        for host in hosts.values():
            for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
                probe(host, node[kind]["grpc"])
        commands = re.findall(r"^kubectl exec (\S+) -- (.*)", DEPLOYMENT, re.MULTILINE)
        status, balance = (pods[name].run(shlex.split(command)).stdout for name, command in commands)
        assert all(name in status for name in hosts), status
        assert balance.strip() == "5"
        assert outside("invoke", "--plaintext", f"{hosts['orbit-1']}:50051", *DEPOSIT).stdout.strip() == "10"
        port = stateful["template"]["metadata"]["annotations"]["prometheus.io/port"]
        with urllib.request.urlopen(f"http://{hosts['orbit-1']}:{port}/metrics") as metrics:
            assert b"orbit_" in metrics.read()
        # The first step of a rollout.
        pods["orbit-2"].stop(spec["terminationGracePeriodSeconds"])
        pods["orbit-2"].start(IMAGE_COMMAND)
        probe(hosts["orbit-2"], node["readinessProbe"]["grpc"])
        change = ["orbit-net", "move-leader", "--plaintext", "localhost:50051", "orbit-2"]
        assert "only operators" in pods["orbit-0"].run(change).stderr
        eventually(pods["orbit-0"].run, [*change, "--as-node", "orbit-0"])


EMBEDDED = """
import json, os
import anyio
from orbit_net.node import EmbeddedNode
from orbit_net.raft import KeyValueStore, ReplicatedKeyValue
from orbit_net.security import ClusterSecret, ClusterSecurity

async def main():
    name, peers = os.environ["NODE"], json.loads(os.environ["PEERS"])
    security = ClusterSecurity(secret=ClusterSecret(os.environ["ORBIT_NET_SECURITY_SECRETS"]))
    options = dict(data=os.environ["DATA"], listen=os.environ["LISTEN"], security=security)
    async with EmbeddedNode(name, peers, state_machine=KeyValueStore(), **options) as node:
        await node.wait_ready()
        await ReplicatedKeyValue(node.raft).put(name, "up")
        await node.run()

anyio.run(main)
"""


def embedded(folder):
    page = (DOCS / "operations/deployment.md").read_text("utf-8")
    [(example, listen)] = re.findall(r'`peers` such as `(.*?)`, and `listen="(.*?)"`', page)
    peers = {f"app-{n}": json.loads(example)["app-0"].replace("app-0", f"app-{n}") for n in range(3)}
    hosts = {name: address.partition(":")[0] for name, address in peers.items()}
    variables = {"PEERS": json.dumps(peers), "LISTEN": listen, "DATA": "/data/node", **secret_of(page)}
    with Site(folder, hosts.values()) as site:
        pods = [Container(site, host, {"NODE": name, **variables}, folder) for name, host in hosts.items()]
        for pod in pods:
            pod.start(["python", "-c", EMBEDDED])
        for pod in pods:
            probe(pod.host, {"port": 50051, "service": "readiness"})
        pods[2].stop(35)
        pods[2].start(["python", "-c", EMBEDDED])
        probe(pods[2].host, {"port": 50051, "service": "readiness"})


if __name__ == "__main__":
    {"docker": docker, "kubernetes": kubernetes, "embedded": embedded}[sys.argv[1]](Path(sys.argv[2]))
