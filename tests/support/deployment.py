"""The files of docs/deploy and the commands of deployment.md: as they stand, or with the page's table applied."""

import json
import re
import shlex
from pathlib import Path

FOLDER = Path(__file__).parents[2] / "docs" / "deploy"
KINDS = ("EmbeddedNode", "OrbitNode")

_COMMANDS, _, _TABLE = (
    (FOLDER.parent / "operations" / "deployment.md").read_text("utf-8").partition("## The same files for an OrbitNode")
)
_CHANGES = re.findall(r"^\| ([\w. -]+) \| `(.*?)` \| (.*) \|$", _TABLE.partition("\n## ")[0], re.MULTILINE)
_EVERYWHERE = "all files and commands"


class Deployment:
    """The files for one of :data:`KINDS`."""

    def __init__(self, kind):
        self.is_embedded = kind == "EmbeddedNode"
        self.page = self.changed(_COMMANDS)
        self.unit = self._read("orbit-net.service")

    def changed(self, text, file=None):
        """Return a text with the changes for this kind of node."""
        if self.is_embedded:
            return text
        for where, old, replacement in _CHANGES:
            new = "\n".join(re.findall(r"`(.*?)`", replacement))
            if where == _EVERYWHERE:
                text = re.sub(rf"\b{old}\b", new, text)
            elif where == file:
                assert old in text, f"{file} has no {old}"
                text = text.replace(old, new)
        return re.sub(r'\{"[\w-]+": "[\w.-]+:\d+".*?\}', _as_pairs, text)

    def _read(self, name):
        return self.changed((FOLDER / name).read_text("utf-8"), name)

    def block(self, start):
        """Return the page's block of commands that starts with a text."""
        [found] = re.findall(rf"```sh\n({start}.*?)```", self.page, re.DOTALL)
        return found

    def instructions(self):
        """Return those of the Dockerfile, each with what follows it."""
        lines = re.sub(r"^#.*\n", "", self._read("Dockerfile"), flags=re.MULTILINE).replace("\\\n", " ").splitlines()
        return [tuple(line.split(maxsplit=1)) for line in lines if line.strip()]

    def of_image(self, name):
        """Return what follows the instructions of a kind, in the last stage."""
        found = self.instructions()
        last = max(number for number, (kind, _) in enumerate(found) if kind == "FROM")
        return [text for kind, text in found[last:] if kind == name]

    def image_environment(self):
        """Return the variables of the image, but for its path."""
        variables = dict(word.split("=", 1) for text in self.of_image("ENV") for word in shlex.split(text))
        del variables["PATH"]
        return variables

    def image_command(self):
        return [word for text in self.of_image("ENTRYPOINT") + self.of_image("CMD") for word in json.loads(text)]

    def health_check(self):
        [check] = self.of_image("HEALTHCHECK")
        return json.loads(check.partition("CMD ")[2])

    def unit_setting(self, name):
        [value] = re.findall(rf"^{name}=(.*)", self.unit, re.MULTILINE)
        return value

    def unit_environment(self, host, state_folder):
        """Return the variables that the unit itself sets on a machine."""
        variables = self.unit_setting("Environment").replace("%l", host).replace("%S", state_folder)
        return dict(word.split("=", 1) for word in variables.split())

    def objects(self):
        """Return the objects of the manifest, by kind and name."""
        import yaml

        return {
            (one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all(self._read("kubernetes.yaml"))
        }

    def pod_environment(self, name, secret):
        """Return the variables of a pod: those of the image, and its own. ``secret`` is the data of the Secret."""
        objects = self.objects()
        [container] = objects["StatefulSet", "orbit"]["spec"]["template"]["spec"]["containers"]
        variables = self.image_environment()
        for one in container["env"]:
            match one["valueFrom"]:
                case {"fieldRef": {"fieldPath": "metadata.name"}}:
                    variables[one["name"]] = name
                case {"secretKeyRef": {"name": "orbit", "key": key}}:
                    variables[one["name"]] = secret[key]
                case {"configMapKeyRef": {"name": source, "key": key}}:
                    variables[one["name"]] = objects["ConfigMap", source]["data"][key]
                case _:
                    raise AssertionError(one)
        return variables


def _as_pairs(peers):
    return ",".join(f"{name}={address}" for name, address in json.loads(peers[0]).items())
