"""Starts the services of a Compose file as Docker does."""

import os

from containers import WORK, Container, Host, Layers, make_folder


class Project:
    """`file` is the parsed Compose file of this folder."""

    def __init__(self, folder, file, image):
        self.folder, self.services, self.image = folder, file["services"], image
        self.hosts = {name: Host(name) for name in self.services}

    def container(self, name, volumes=()):
        """The container of a service, with extra volumes as with `--volume`, and the command line of its main process."""
        service = self.services[name]
        layers = Layers(self.image.changes)
        for volume in [*service.get("volumes", []), *volumes]:
            self._mount(layers, volume)
        environment = service.get("environment", {})
        read_only = service.get("read_only", False)
        container = Container(layers, self.hosts[name], self.hosts.values(), self.image.user, environment, read_only)
        entrypoint = service.get("entrypoint", self.image.entrypoint)
        command = service.get("command", [] if "entrypoint" in service else self.image.command)
        return container, entrypoint + command

    def _mount(self, layers, volume):
        if isinstance(volume, str):
            source, target, *options = volume.split(":")
            volume = {"source": source, "target": target, "read_only": options == ["ro"]}
        source, target = volume["source"], volume["target"]
        options = volume.get("volume", {})
        if source.startswith("."):
            place = self.folder / source
        else:
            place = WORK / "volumes" / source
            if not place.exists() and not options.get("nocopy"):
                # A new volume gets the owner and the mode of the folder in the image.
                found = os.stat(layers.path(target))
                make_folder(place, found.st_uid, found.st_gid, found.st_mode & 0o7777)
            place /= options.get("subpath", "")
        layers.mount(place, target, volume.get("read_only", False))
