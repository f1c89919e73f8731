"""Containers with systemd as PID 1, which runs its services in their sandboxes.

Kernel settings are read-only and there are no disks, so systemd changes nothing outside the container.
"""

import pathlib
import shutil
import subprocess
import tempfile
import time

from containers import NSENTER, WORK, Layers, Node, make_folder, sh

CGROUPS = WORK / "cgroups"
BOOT = """set -e
echo 0 >{cgroup}/cgroup.procs
exec unshare --cgroup --mount --propagation private --uts --ipc --pid --fork --kill-child sh -c '
    set -e
    cd {root}
    mount -t sysfs -o ro sysfs sys
    mount -t cgroup2 cgroup2 sys/fs/cgroup
    mkdir -p mnt
    pivot_root . mnt
    cd /
    umount --lazy /mnt
    mount -t proc proc /proc
    mount --bind /proc/sys /proc/sys
    mount -o remount,bind,ro /proc/sys
    exec /lib/systemd/systemd --system --unit=multi-user.target --log-target=kmsg --show-status=no'
"""


def system():
    """This machine's system, without the services that it starts."""
    layers = Layers()
    for folder in ("/etc/systemd/system", "/usr/lib/systemd/system"):
        for wanted in layers.path(folder).glob("*.wants"):
            shutil.rmtree(wanted)
    layers.path("/etc/fstab").write_text("")
    return layers


class Machine(Node):
    """A container that systemd runs."""

    # Commands run in a chroot, where systemctl would otherwise ignore them.
    environment = Node.environment | {"SYSTEMD_IGNORE_CHROOT": "1"}

    def inside(self, words, folder="/"):
        # systemd accepts commands only from processes visible in its PID namespace.
        processes = f"--pid=/proc/{self.main.pid}/ns/pid_for_children"
        return [NSENTER, processes, *super().inside(words, folder)]

    def boot(self, unit):
        """Starts the system, and with it this unit if it is enabled."""
        # Services with `PrivateDevices=` need these devices.
        for device in ("full", "tty"):
            self.layers.mount(f"/dev/{device}", f"/dev/{device}")
        for folder in ("hugepages", "mqueue", "pts", "shm"):
            self.layers.path(f"/dev/{folder}").mkdir()
        self.layers.path("/dev/ptmx").symlink_to("pts/ptmx")
        # Logs go to files, because journald does not run.
        self.layers.path("/dev/kmsg").touch()
        drop_ins = make_folder(self.layers.path(f"/etc/systemd/system/{unit}.d"), 0, 0, 0o755)
        (drop_ins / "log.conf").write_text("[Service]\nStandardError=append:/var/log/unit\n")
        if not CGROUPS.exists():
            CGROUPS.mkdir()
            sh(f"mount -t cgroup2 cgroup2 {CGROUPS}")
        self.cgroup = pathlib.Path(tempfile.mkdtemp(prefix="unanimo-test-", dir=CGROUPS))
        script = BOOT.format(cgroup=self.cgroup, root=self.layers.root)
        command = [NSENTER, f"--net={WORK}/netns/{self.host.namespace}", "sh", "-c", script]
        environment = self.environment | {"container": "test"}
        self.main = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL)

    def log(self):
        files = [self.layers.path("/dev/kmsg"), self.layers.path("/var/log/unit")]
        return "".join(file.read_text() for file in files if file.exists())

    def stop(self):
        """Kills the machine and removes its cgroups, which would otherwise leak."""
        (self.cgroup / "cgroup.kill").write_text("1")
        self.main.wait()
        while "populated 1" in (self.cgroup / "cgroup.events").read_text():
            time.sleep(0.01)
        sh(f"find {self.cgroup} -depth -type d -exec rmdir {{}} +")
