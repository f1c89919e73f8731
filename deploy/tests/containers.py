"""Containers without an engine: Linux namespaces, and overlays over this machine's own file system.

They need root, and namespaces of their own: `unshare --mount --net --pid --fork --mount-proc`. All processes, mounts and
networks end with these namespaces. The folders of containers are in memory.
"""

import os
import pathlib
import shutil
import subprocess
import time

WORK = pathlib.Path("/run")
# An absolute path, because containers have another search path.
NSENTER = shutil.which("nsenter")


def sh(command):
    subprocess.run(command, shell=True, check=True)


def prepare():
    """Makes the folder for containers, and their isolated network."""
    sh(f"mount -t tmpfs -o mode=755 containers {WORK}")
    sh("ip link add lan type bridge && ip address add 10.77.0.1/24 dev lan && ip link set lan up")


class Host:
    """A network address with its names."""

    count = 1

    def __init__(self, *names):
        Host.count += 1
        self.names, self.address, self.namespace = names, f"10.77.0.{Host.count}", f"host{Host.count}"
        sh(
            f"""set -e
            ip netns add {self.namespace}
            ip link add {self.namespace} master lan type veth peer name eth0 netns {self.namespace}
            ip link set {self.namespace} up
            ip -n {self.namespace} link set lo up
            ip -n {self.namespace} address add {self.address}/24 dev eth0
            ip -n {self.namespace} link set eth0 up"""
        )


class Layers:
    """An overlay file system over this machine's root. Writes go to the upper layer, `changes`."""

    count = 0

    def __init__(self, *below):
        Layers.count += 1
        place = WORK / f"layers{Layers.count}"
        self.changes, self.root, self.below = place / "changes", place / "root", below
        for folder in (self.changes, place / "work", self.root):
            folder.mkdir(parents=True)
        lower = ":".join(str(folder) for folder in (*below, "/"))
        sh(f"mount -t overlay -o lowerdir={lower},upperdir={self.changes},workdir={place}/work overlay {self.root}")
        sh(f"mount -t proc proc {self.root}/proc && mount -t tmpfs -o mode=755 dev {self.root}/dev")
        sh(f"mount -t tmpfs -o mode=1777 tmp {self.root}/tmp && mount -t tmpfs -o mode=755 run {self.root}/run")
        for device in ("null", "random", "urandom", "zero"):
            self.mount(f"/dev/{device}", f"/dev/{device}")

    def path(self, inside):
        return self.root / str(inside).lstrip("/")

    def mount(self, source, target, read_only=False):
        """Binds a file or folder of this machine."""
        place = self.path(target)
        if pathlib.Path(source).is_dir():
            place.mkdir(parents=True, exist_ok=True)
        else:
            place.parent.mkdir(parents=True, exist_ok=True)
            place.touch()
        sh(f"mount --bind {source} {place}")
        if read_only:
            sh(f"mount -o remount,bind,ro {place}")


class Node:
    """A file system at a network address, with a main process."""

    environment = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
    main = None

    def __init__(self, layers, host, hosts):
        self.layers, self.host = layers, host
        names = "".join(f"{other.address} {' '.join(other.names)}\n" for other in hosts)
        layers.path("/etc/hosts").write_text(f"127.0.0.1 localhost\n{names}")

    def inside(self, words, folder="/"):
        """Wraps a command line so that it runs in this node."""
        network = f"--net={WORK}/netns/{self.host.namespace}"
        return [NSENTER, network, "chroot", str(self.layers.root), "env", f"--chdir={folder}", *words]

    def run(self, words, folder="/"):
        """Runs a command, and returns its exit code and output."""
        command = self.inside(words, folder)
        done = subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout + done.stderr

    def until(self, what, condition):
        """Polls until the condition holds. Fails if the main process exits or the deadline passes."""
        # A cluster forms in a second. A disk may stall, and other tests run concurrently.
        deadline = time.monotonic() + 120
        while not condition():
            assert self.main.poll() is None, f"{self.host.names}: the main process exited"
            assert time.monotonic() < deadline, f"{self.host.names}: timed out waiting for {what}"
            time.sleep(0.1)


class Container(Node):
    """A node whose processes run as this user, without privileges."""

    def __init__(self, layers, host, hosts, user, environment, read_only):
        super().__init__(layers, host, hosts)
        self.user, self.environment = user, self.environment | environment
        if read_only:
            sh(f"mount -o remount,bind,ro {layers.root}")

    def inside(self, words, folder="/"):
        uid, gid = self.user.split(":")
        user = [f"--reuid={uid}", f"--regid={gid}", "--clear-groups", "--no-new-privs", "--bounding-set=-all"]
        return super().inside(["setpriv", *user, "--", *words], folder)

    def start(self, words):
        """Starts the main process. It inherits stdout and stderr."""
        self.main = subprocess.Popen(self.inside(words), env=self.environment, stdin=subprocess.DEVNULL)


def make_folder(folder, uid, gid, mode):
    """Makes a folder with this owner and mode."""
    folder.mkdir(parents=True, exist_ok=True)
    os.chown(folder, uid, gid)
    folder.chmod(mode)
    return folder
