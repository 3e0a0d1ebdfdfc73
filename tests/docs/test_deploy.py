"""The Docker, systemd and Kubernetes files of docs/deploy are valid, and run both kinds of node."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tomllib
from fnmatch import fnmatch
from itertools import product
from pathlib import Path

import anyio
import pytest

from orbit_net._node.server import GRACE
from orbit_net._orbit_node.node.readiness import LIVENESS, READINESS
from orbit_net.cli import main
from orbit_net.client import Channel
from orbit_net.net import parse_target
from orbit_net.node import NodeConfig
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services import HealthStub
from support.deployment import FOLDER, KINDS, Deployment
from support.etcd_server import free_ports
from support.timeouts import HANG

pytestmark = pytest.mark.once

ROOT = Path(__file__).parents[2]
SECRET = "0123456789abcdef" * 4
CLOSING = 10
"""Seconds that a node has, beside the limits of its drain, to begin and to close everything."""


def grace(config):
    """Return the seconds that a node of either kind may take to leave, given the configuration of an OrbitNode."""
    drain = config.drain
    return max(GRACE, drain.notice + drain.handlers + drain.leadership + drain.actors + drain.calls) + CLOSING


@pytest.fixture(params=KINDS)
def files(request):
    """The files as they stand, and with the manual's changes for an OrbitNode."""
    return Deployment(request.param)


# --- the image ---------------------------------------------------------------------------------------


def is_sent(path):
    """Whether Docker is sent a file of the repository; the last pattern that fits decides."""
    sent = True
    parents = [str(parent) for parent in (path, *path.parents)][:-1]
    for line in (FOLDER / "Dockerfile.dockerignore").read_text("utf-8").splitlines():
        pattern = line.removeprefix("!")
        if line and not line.startswith("#") and any(fnmatch(one, pattern) for one in parents):
            sent = line.startswith("!")
    return sent


def test_dockerfile_copies_existing_files_and_installs_pinned_packages(files):
    instructions = files.instructions()
    stages = [text.split()[0] for kind, text in instructions if kind == "FROM"]
    assert all(re.fullmatch(r"[a-z]+:[\w.-]+", stage) for stage in stages), stages
    copied = [text.split()[:-1] for kind, text in instructions if kind == "COPY" and not text.startswith("--from")]
    for name in (name for names in copied for name in names):
        assert (ROOT / name).exists(), name
        assert is_sent(Path(name)), name
    assert is_sent(Path("orbit_net/_tools/cli/rpc/health.py"))
    assert not any(is_sent(Path(name)) for name in (".git", "tests/conftest.py", "orbit_net/cli/__pycache__/a.pyc"))

    [installed] = re.findall(r"pip .* install .* '\.\[(.*)\]'", "\n".join(text for _, text in instructions))
    assert installed == "cli,prometheus"  # all of cli: the manual runs orbit-net invoke in a pod, which needs protobuf
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"]
    wanted = {re.match(r"[\w.-]+", text)[0] for name in ("cli", "compiler", "prometheus") for text in extras[name]}
    pinned = re.findall(r"^([\w.-]+)==", (ROOT / "constraints.txt").read_text("utf-8"), re.MULTILINE)
    assert {name.replace(".", "-") for name in wanted} - {"orbit-net"} <= {name.replace(".", "-") for name in pinned}


@pytest.mark.release
@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_image_command_passes_its_health_check_and_exits_0_on_sigterm(files, tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"

    def here(text):
        return (
            re.sub(r"[\d.]+:50051", address, text)
            .replace("0.0.0.0:9464", "127.0.0.1:0")
            .replace("/data", str(tmp_path))
        )

    given = {"NODE": "a", "PEERS": json.dumps({"a": address}), "ORBIT_NET_SECURITY_SECRETS": SECRET}
    environment = {name: here(value) for name, value in files.image_environment().items()}
    environment |= {files.changed(name): files.changed(value) for name, value in given.items()}
    program, *arguments = files.image_command()
    command = [sys.executable, *([] if program == "python" else ["-m", "orbit_net.cli"]), *arguments]
    probe = list(map(here, files.health_check()))
    assert probe[0] == "orbit-net"
    with subprocess.Popen(command, cwd=FOLDER, env={**os.environ, **environment, "PYTHONPATH": str(ROOT)}) as node:
        try:
            with anyio.fail_after(HANG):
                async with Channel(address) as channel:
                    await HealthStub(channel).check(HealthCheckRequest(), wait_for_ready=True, timeout=HANG)
                assert await anyio.to_thread.run_sync(main, probe[1:]) == 0
                node.send_signal(signal.SIGTERM)
                assert await anyio.to_thread.run_sync(node.wait) == 0
        finally:
            node.kill()
    assert (tmp_path / "node").is_dir()


# --- systemd -----------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("check", ["verify --man=no", "security --offline=true --threshold=20 --no-pager"])
def test_systemd_unit_passes_systemd_analyze(files, check, tmp_path):
    analyze, [name, *options] = shutil.which("systemd-analyze"), check.split()
    if analyze is None:
        pytest.skip("systemd-analyze is not installed")
    if options[0].partition("=")[0] not in subprocess.run([analyze, "--help"], capture_output=True, text=True).stdout:
        pytest.skip("this systemd-analyze is too old")
    unit = tmp_path / "orbit-net.service"
    unit.write_text(re.sub(r"^ExecStart=\S+", "ExecStart=/bin/true", files.unit, flags=re.MULTILINE), "utf-8")
    command = [analyze, name, *options, str(unit)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout


def test_systemd_unit_configures_an_orbit_node_and_allows_time_to_drain():
    files = Deployment("OrbitNode")
    [peers] = re.findall(r"^ORBIT_NET_PEERS='(.*)'", files.block("cat > secrets"), re.MULTILINE)
    for host in ("node-1", "node-2", "node-3"):
        secrets = {"ORBIT_NET_PEERS": peers, "ORBIT_NET_SECURITY_SECRETS": SECRET}
        config = NodeConfig.load(FOLDER / "node.toml", environment=files.unit_environment(host, "/var/lib") | secrets)
        assert (config.node.name, config.folder) == (host, "/var/lib/orbit-net")
        assert host in config.peers
        assert int(files.unit_setting("TimeoutStopSec")) >= grace(config)
    assert files.unit_setting("StateDirectory") == "orbit-net"


# --- Kubernetes --------------------------------------------------------------------------------------


@pytest.fixture
def objects(files):
    """The objects of the manifests, by kind and name."""
    pytest.importorskip("yaml")
    return files.objects()


@pytest.fixture
def stateful(objects):
    """The StatefulSet."""
    return objects["StatefulSet", "orbit"]


@pytest.fixture
def pod(stateful):
    """What the specification of a pod says."""
    return stateful["spec"]["template"]["spec"]


@pytest.mark.slow
def test_kubernetes_manifests_match_the_api_schema(objects):
    schemas = pytest.importorskip("kubernetes_validate")
    for one in objects.values():
        schemas.validate(one, schemas.latest_version(), strict=True)


@pytest.mark.slow
@pytest.mark.parametrize("files", ["OrbitNode"], indirect=True)  # only its variables can be read without a node
def test_each_pod_has_a_valid_configuration_and_time_to_drain(files, stateful, pod, monkeypatch, capsys):
    [container] = pod["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    names = [f"{stateful['metadata']['name']}-{number}" for number in range(stateful["spec"]["replicas"])]
    file = FOLDER / "node.toml"
    for name in names:
        variables = files.pod_environment(name, {"secrets": SECRET})
        with monkeypatch.context() as patch:
            for variable, value in variables.items():
                patch.setenv(variable, value)
            assert main(["config", "check", str(file)]) == 0, capsys.readouterr().err
        config = NodeConfig.load(file, environment=variables)
        service = stateful["spec"]["serviceName"]
        assert config.peers == {one: f"{one}.{service}:{ports['grpc']}" for one in names}
        assert parse_target(config.listen).port == ports["grpc"]
        assert parse_target(config.telemetry.metrics).port == ports["metrics"]
        assert Path(config.folder).is_relative_to(mounts["data"])
        assert pod["terminationGracePeriodSeconds"] >= grace(config)
    [claim] = stateful["spec"]["volumeClaimTemplates"]
    assert mounts.keys() == {claim["metadata"]["name"]}
    assert int(stateful["spec"]["template"]["metadata"]["annotations"]["prometheus.io/port"]) == ports["metrics"]


@pytest.mark.slow
def test_kubernetes_selectors_ports_and_probes_match_the_pods(files, objects, stateful, pod):
    labels, [container] = stateful["spec"]["template"]["metadata"]["labels"], pod["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    services = [one["spec"] for (kind, _), one in objects.items() if kind == "Service"]
    budget = objects["PodDisruptionBudget", "orbit"]["spec"]
    spread = [one["labelSelector"]["matchLabels"] for one in pod["topologySpreadConstraints"]]
    selected = [stateful["spec"]["selector"]["matchLabels"], budget["selector"]["matchLabels"], *spread]
    assert all(one == labels for one in [*selected, *(service["selector"] for service in services)])
    for service in services:
        assert [ports[port["targetPort"]] for port in service["ports"]] == [port["port"] for port in service["ports"]]
    headless = objects["Service", stateful["spec"]["serviceName"]]["spec"]
    assert (headless["clusterIP"], headless["publishNotReadyAddresses"]) == ("None", True)
    assert stateful["spec"]["podManagementPolicy"] == "Parallel"
    assert budget["maxUnavailable"] <= (stateful["spec"]["replicas"] - 1) // 2
    liveness = "" if files.is_embedded else LIVENESS
    probes = {"startupProbe": liveness, "livenessProbe": liveness, "readinessProbe": READINESS}
    for probe, service in probes.items():
        assert container[probe]["grpc"] == {"port": ports["grpc"], "service": service}


@pytest.mark.slow
def test_pods_run_as_the_non_root_user_of_the_image(files, pod):
    [user], security = files.of_image("USER"), pod["securityContext"]
    assert user == f"{security['runAsUser']}:{security['runAsGroup']}" == f"{security['fsGroup']}:{security['fsGroup']}"
    assert int(user.partition(":")[0]) > 0


# --- the examples, each container in a network namespace ---------------------------------------------


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("example", "kind"),
    [
        pytest.param(*case, marks=[] if case == ("kubernetes", "EmbeddedNode") else pytest.mark.release)
        for case in product(["docker", "systemd", "kubernetes"], KINDS)
    ],
)
def test_example_runs_with_its_own_addresses_and_serves_other_hosts(example, kind, tmp_path):
    pytest.importorskip("yaml")
    can_isolate = sys.platform == "linux" and shutil.which("ip") and Path("/dev/net/tun").exists()
    if not can_isolate or subprocess.run(["unshare", "--net", "--mount", "true"], check=False).returncode:
        pytest.skip("needs root, iproute2 and network namespaces")
    path = os.pathsep.join(str(ROOT / folder) for folder in ("", "tests", "scripts"))
    # In a PID namespace, so that no node outlives the test.
    command = ["unshare", "--pid", "--kill-child", "--mount-proc", sys.executable, "-m", "support.pods"]
    subprocess.run([*command, example, kind, tmp_path], env={**os.environ, "PYTHONPATH": path}, check=True, timeout=240)
