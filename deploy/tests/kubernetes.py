"""Starts the pods of a StatefulSet as Kubernetes does."""

import re
import shutil

from containers import WORK, Container, Host, Layers, make_folder


class Pods:
    """`objects` are the parsed manifests. `secrets` has the folder of each Secret."""

    def __init__(self, objects, secrets, image):
        (stateful_set,) = [found for found in objects if found["kind"] == "StatefulSet"]
        maps = [found for found in objects if found["kind"] == "ConfigMap"]
        self.configuration = {found["metadata"]["name"]: found["data"] for found in maps}
        self.secrets, self.image = secrets, image
        spec = stateful_set["spec"]
        start, service = spec["ordinals"]["start"], spec["serviceName"]
        names = [f"{stateful_set['metadata']['name']}-{start + place}" for place in range(spec["replicas"])]
        self.hosts = {name: Host(f"{name}.{service}", name) for name in names}
        self.pod = spec["template"]["spec"]
        (self.main,) = self.pod["containers"]

    def start(self, name):
        """Starts the container of a pod."""
        container = self._container(name, self.hosts[name], self.pod)
        words = [expand(word, container.environment) for word in self.main["args"]]
        container.start(self.image.entrypoint + words)
        return container

    def standalone(self, pod):
        """The container of a standalone pod, without its main process."""
        name = pod["metadata"]["name"]
        return self._container(name, Host(name), pod["spec"])

    def _container(self, name, host, pod):
        (main,) = pod["containers"]
        layers = Layers(self.image.changes)
        volumes = {volume["name"]: volume for volume in pod["volumes"]}
        for mount in main["volumeMounts"]:
            place = self._volume(name, volumes.get(mount["name"], mount))
            layers.mount(place, mount["mountPath"], mount.get("readOnly", False))
        context = pod["securityContext"]
        user = f"{context['runAsUser']}:{context['runAsGroup']}"
        read_only = main["securityContext"]["readOnlyRootFilesystem"]
        environment = self._environment(name, main)
        return Container(layers, host, self.hosts.values(), user, environment, read_only)

    def readiness(self, name):
        """The URL of a pod's readiness probe."""
        probe = self.main["readinessProbe"]["httpGet"]
        (port,) = [port["containerPort"] for port in self.main["ports"] if port["name"] == probe["port"]]
        return f"http://{self.hosts[name].address}:{port}{probe['path']}"

    def delete_volume(self, pod, name):
        shutil.rmtree(WORK / "volumes" / f"{pod}-{name}")

    def _environment(self, pod, main):
        environment = {}
        for variable in main["env"]:
            match variable:
                case {"name": name, "value": value}:
                    environment[name] = expand(value, environment)
                case {"name": name, "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}:
                    environment[name] = pod
                case {"name": name, "valueFrom": {"configMapKeyRef": {"name": source, "key": key}}}:
                    environment[name] = self.configuration[source][key]
        return environment

    def _volume(self, pod, volume):
        """The folder of a volume. Secrets and writable volumes belong to the pod's `fsGroup`."""
        group = self.pod["securityContext"]["fsGroup"]
        place = WORK / "volumes" / f"{pod}-{volume['name']}"
        match volume:
            case {"configMap": {"name": source}}:
                make_folder(place, 0, 0, 0o755)
                for key, text in self.configuration[source].items():
                    (place / key).write_text(text)
            case {"secret": {"secretName": source, "defaultMode": mode}}:
                make_folder(place, 0, group, 0o750)
                for file in self.secrets[source].iterdir():
                    copy = shutil.copy(file, place)
                    shutil.chown(copy, 0, group)
                    (place / file.name).chmod(mode)
            case {"persistentVolumeClaim": {"claimName": claim}}:
                name, _, owner = claim.partition("-")
                place = make_folder(WORK / "volumes" / f"{owner}-{name}", 0, group, 0o2775)
            case _:
                make_folder(place, 0, group, 0o2775)
        return place


def expand(text, environment):
    """Replaces $(NAME) by the variable's value."""
    return re.sub(r"\$\((\w+)\)", lambda found: environment[found[1]], text)
