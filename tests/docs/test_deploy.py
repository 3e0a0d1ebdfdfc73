"""The Docker, systemd and Kubernetes files of docs/deploy are valid and consistent."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tomllib
from fnmatch import fnmatch
from pathlib import Path

import anyio
import pytest

from orbit_net._actors.sharded.node.readiness import LIVENESS, READINESS
from orbit_net.cli import main
from orbit_net.client import Channel
from orbit_net.net import parse_target
from orbit_net.node import NodeConfig
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services import HealthStub
from support.etcd_server import free_ports
from support.timeouts import HANG

pytestmark = pytest.mark.once

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "docs" / "deploy"
PAGE = ROOT / "docs" / "operations" / "orbit-node.md"
SECRET = "0123456789abcdef" * 4
CLOSING = 10
"""Seconds that a node has, beside the limits of its drain, to begin and to close everything."""


def grace(config):
    """Return the seconds that a node may take to leave."""
    drain = config.drain
    return drain.notice + drain.handlers + drain.leadership + drain.actors + drain.calls + CLOSING


# --- the image ---------------------------------------------------------------------------------------


def instructions():
    """Return those of the Dockerfile, each with what follows it."""
    text = (FOLDER / "Dockerfile").read_text("utf-8")
    lines = re.sub(r"^#.*\n", "", text, flags=re.MULTILINE).replace("\\\n", " ").splitlines()
    return [tuple(line.split(maxsplit=1)) for line in lines if line.strip()]


def of_image(name):
    """Return what follows the instructions of a kind, in the last stage."""
    found = instructions()
    last = max(number for number, (kind, _) in enumerate(found) if kind == "FROM")
    return [text for kind, text in found[last:] if kind == name]


def image_environment():
    """Return the variables of the image, but for its path."""
    variables = dict(word.split("=", 1) for text in of_image("ENV") for word in shlex.split(text))
    del variables["PATH"]
    return variables


def is_sent(path):
    """Whether Docker is sent a file of the repository; the last pattern that fits decides."""
    sent = True
    parents = [str(parent) for parent in (path, *path.parents)][:-1]
    for line in (FOLDER / "Dockerfile.dockerignore").read_text("utf-8").splitlines():
        pattern = line.removeprefix("!")
        if line and not line.startswith("#") and any(fnmatch(one, pattern) for one in parents):
            sent = line.startswith("!")
    return sent


def test_dockerfile_copies_existing_files_and_installs_pinned_packages():
    stages = [text.split()[0] for kind, text in instructions() if kind == "FROM"]
    assert all(re.fullmatch(r"[a-z]+:[\w.-]+", stage) for stage in stages), stages
    copied = [text.split()[:-1] for kind, text in instructions() if kind == "COPY" and not text.startswith("--from")]
    for name in (name for names in copied for name in names):
        assert (ROOT / name).exists(), name
        assert is_sent(Path(name)), name
    assert is_sent(Path("orbit_net/_tools/cli/rpc/health.py"))
    assert not any(is_sent(Path(name)) for name in (".git", "tests/conftest.py", "orbit_net/cli/__pycache__/a.pyc"))

    [installed] = re.findall(r"pip .* install .* '\.\[(.*)\]'", "\n".join(text for _, text in instructions()))
    assert installed == "cli,prometheus"  # all of cli: the manual runs orbit-net invoke in a pod, which needs protobuf
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"]
    wanted = {re.match(r"[\w.-]+", text)[0] for name in ("cli", "compiler", "prometheus") for text in extras[name]}
    pinned = re.findall(r"^([\w.-]+)==", (ROOT / "constraints.txt").read_text("utf-8"), re.MULTILINE)
    assert {name.replace(".", "-") for name in wanted} - {"orbit-net"} <= {name.replace(".", "-") for name in pinned}


@pytest.mark.release
@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_image_command_passes_its_health_check_and_exits_0_on_sigterm(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"

    def here(text):
        return re.sub(r"[\d.]+:50051", address, text).replace("/data", str(tmp_path))

    def command(text):
        assert json.loads(of_image("ENTRYPOINT")[0]) == ["orbit-net"]
        return [sys.executable, "-m", "orbit_net.cli", *json.loads(text)]

    environment = {name: here(value) for name, value in image_environment().items()}
    environment |= {**os.environ, "ORBIT_NET_NODE_NAME": "a", **environment, "PYTHONPATH": str(ROOT)}
    [serve], [check] = of_image("CMD"), of_image("HEALTHCHECK")
    probe = json.loads(here(check.partition("CMD ")[2]))
    assert probe[0] == "orbit-net"
    with subprocess.Popen(command(serve), cwd=FOLDER, env=environment) as node:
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


def test_documented_docker_run_variables_give_a_valid_configuration():
    given = re.findall(r" -e (\w+)=([\w:]+)", PAGE.read_text("utf-8"))
    [secret] = re.findall(r' -e (\w+)="\$\(openssl rand -hex 32\)"', PAGE.read_text("utf-8"))
    config = NodeConfig.load(environment=image_environment() | dict(given) | {secret: "0f" * 32})
    assert config.security.secret is not None  # without one, the node would not listen on the image's address
    assert config.address("0.0.0.0:50051").port == parse_target(config.listen).port


# --- systemd -----------------------------------------------------------------------------------------

UNIT = (FOLDER / "orbit-net.service").read_text("utf-8")


@pytest.mark.slow
@pytest.mark.parametrize("check", ["verify --man=no", "security --offline=true --threshold=20 --no-pager"])
def test_systemd_unit_passes_systemd_analyze(check, tmp_path):
    analyze, [name, *options] = shutil.which("systemd-analyze"), check.split()
    if analyze is None:
        pytest.skip("systemd-analyze is not installed")
    if options[0].partition("=")[0] not in subprocess.run([analyze, "--help"], capture_output=True, text=True).stdout:
        pytest.skip("this systemd-analyze is too old")
    unit = tmp_path / "orbit-net.service"
    unit.write_text(re.sub(r"^ExecStart=\S+", "ExecStart=/bin/true", UNIT, flags=re.MULTILINE), "utf-8")
    command = [analyze, name, *options, str(unit)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout


def test_systemd_unit_configures_each_host_and_allows_time_to_drain():
    peers = tomllib.loads((FOLDER / "node.toml").read_text("utf-8"))["peers"]
    for host in peers:
        variables = re.search(r"^Environment=(.*)", UNIT, re.MULTILINE)[1]
        variables = variables.replace("%l", host).replace("%S", "/var/lib")
        environment = dict(word.split("=", 1) for word in variables.split())
        config = NodeConfig.load(
            FOLDER / "node.toml", environment={**environment, "ORBIT_NET_SECURITY_SECRETS": SECRET}
        )
        assert (config.node.name, config.folder) == (host, "/var/lib/orbit-net")
        assert int(re.search(r"TimeoutStopSec=(\d+)", UNIT)[1]) >= grace(config)
    assert "StateDirectory=orbit-net\n" in UNIT


# --- Kubernetes --------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def objects():
    """The objects of the manifests, by kind and name."""
    yaml = pytest.importorskip("yaml")
    found = yaml.safe_load_all((FOLDER / "kubernetes.yaml").read_text("utf-8"))
    return {(one["kind"], one["metadata"]["name"]): one for one in found}


@pytest.fixture
def stateful(objects):
    """The StatefulSet."""
    return objects["StatefulSet", "orbit"]


@pytest.fixture
def pod(stateful):
    """What the specification of a pod says."""
    return stateful["spec"]["template"]["spec"]


def environment_of(name, pod):
    """Return the variables of a pod: those of the image, and its own."""
    variables = image_environment()
    for one in pod["containers"][0]["env"]:
        match one:
            case {"value": value}:
                variables[one["name"]] = value
            case {"valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}:
                variables[one["name"]] = name
            case {"valueFrom": {"secretKeyRef": {"name": "orbit", "key": "secrets"}}}:
                variables[one["name"]] = SECRET
            case _:
                raise AssertionError(one)
    return variables


@pytest.mark.slow
def test_kubernetes_manifests_match_the_api_schema(objects):
    schemas = pytest.importorskip("kubernetes_validate")
    for one in objects.values():
        schemas.validate(one, schemas.latest_version(), strict=True)


@pytest.mark.slow
def test_each_pod_has_a_valid_configuration_and_time_to_drain(objects, stateful, pod, tmp_path, monkeypatch, capsys):
    [container] = pod["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    [volume] = pod["volumes"]
    names = [f"{stateful['metadata']['name']}-{number}" for number in range(stateful["spec"]["replicas"])]
    for name in names:
        variables = environment_of(name, pod)
        place = Path(variables.pop("ORBIT_NET_CONFIG"))
        assert str(place.parent) == mounts[volume["name"]]
        file = tmp_path / place.name
        file.write_text(objects["ConfigMap", volume["configMap"]["name"]]["data"][place.name], "utf-8")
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
    assert mounts.keys() == {volume["name"], claim["metadata"]["name"]}
    assert int(stateful["spec"]["template"]["metadata"]["annotations"]["prometheus.io/port"]) == ports["metrics"]


@pytest.mark.slow
def test_kubernetes_selectors_ports_and_probes_match_the_pods(objects, stateful, pod):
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
    probes = {"startupProbe": LIVENESS, "livenessProbe": LIVENESS, "readinessProbe": READINESS}
    for probe, service in probes.items():
        assert container[probe]["grpc"] == {"port": ports["grpc"], "service": service}


@pytest.mark.slow
def test_pods_run_as_the_non_root_user_of_the_image(pod):
    [user], security = of_image("USER"), pod["securityContext"]
    assert user == f"{security['runAsUser']}:{security['runAsGroup']}" == f"{security['fsGroup']}:{security['fsGroup']}"
    assert int(user.partition(":")[0]) > 0


# --- the examples, each container in a network namespace ---------------------------------------------


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("example", ["docker", "kubernetes", "embedded"])
def test_example_runs_with_its_own_addresses_and_serves_other_hosts(example, tmp_path):
    pytest.importorskip("yaml")
    can_isolate = sys.platform == "linux" and shutil.which("ip") and Path("/dev/net/tun").exists()
    if not can_isolate or subprocess.run(["unshare", "--net", "--mount", "true"], check=False).returncode:
        pytest.skip("needs root, iproute2 and network namespaces")
    path = os.pathsep.join(str(ROOT / folder) for folder in ("", "tests", "scripts"))
    # In a PID namespace, so that no node outlives the test.
    command = ["unshare", "--pid", "--kill-child", "--mount-proc", sys.executable, "-m", "support.pods"]
    subprocess.run([*command, example, tmp_path], env={**os.environ, "PYTHONPATH": path}, check=True, timeout=240)
