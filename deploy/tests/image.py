"""The image that a Dockerfile makes, with this machine's root file system as the base image."""

import json
import pathlib
import shlex
import subprocess

from containers import Layers


class Image:
    """Runs the last stage. The build stage's files are in the folder `built`, or in this machine's system."""

    def __init__(self, dockerfile, context, built):
        self.user, self.entrypoint, self.command, self.health = "0:0", [], [], []
        layers = Layers()
        for instruction, rest in last_stage(dockerfile.read_text()):
            match instruction:
                case "RUN" if rest.startswith("apt-get "):
                    # The test has no network, and the image's base is this machine's system, which has to have the packages.
                    packages = rest.partition("--no-install-recommends ")[2].partition(" &&")[0].split()
                    # A pattern, because later releases add a suffix, as in libssl3t64.
                    packages = [f"{name}*" for name in packages]
                    subprocess.run(["dpkg-query", "--show", *packages], check=True, stdout=subprocess.DEVNULL)
                case "RUN":
                    subprocess.run(["chroot", layers.root, "sh", "-c", rest], check=True)
                case "COPY":
                    self._copy(layers, shlex.split(rest), context, built)
                case "USER":
                    self.user = rest
                case "ENTRYPOINT":
                    self.entrypoint = json.loads(rest)
                case "CMD":
                    self.command = json.loads(rest)
                case "HEALTHCHECK":
                    self.health = json.loads(rest.partition("CMD ")[2])
                case "EXPOSE":
                    pass
                case _:
                    raise ValueError(f"{dockerfile}: unsupported instruction {instruction}")
        self.changes = layers.changes

    @staticmethod
    def _copy(layers, words, context, built):
        folders = [context]
        if words[0] == "--from=build":
            words, folders = words[1:], [built, pathlib.Path("/")]
        source, target = words
        found = next(folder / source.lstrip("/") for folder in folders if (folder / source.lstrip("/")).exists())
        what = f"{found}/." if found.is_dir() else found
        layers.path(target).mkdir(parents=True, exist_ok=True)
        subprocess.run(["cp", "--recursive", "--dereference", what, layers.path(target)], check=True)


def last_stage(text):
    """The instructions after the last FROM, each with the rest of its line."""
    lines = [line for line in text.splitlines() if line and not line.startswith("#")]
    instructions = [line.split(None, 1) for line in "\n".join(lines).replace("\\\n", "").splitlines()]
    start = max(place for place, (name, _) in enumerate(instructions) if name == "FROM")
    return instructions[start + 1 :]
