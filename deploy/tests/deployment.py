"""Checks deployment files against their schemas, and starts a cluster from them, exactly as they are.

usage: deployment.py compose|kubernetes|debian UNANIMO    with the program, and in namespaces: see containers.py
"""

import os
import pathlib
import re
import shutil
import subprocess
import sys
import urllib.request

import yaml

import containers
import systemd
from compose import Project
from containers import WORK, Host, Layers, make_folder
from image import Image
from kubernetes import Pods
from systemd import Machine

DEPLOY = pathlib.Path(__file__).resolve().parents[1]
NODES = (1, 2, 3)


def check(*words):
    """Runs a tool and returns its output. Exits if the tool fails."""
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"{' '.join(map(str, words))}:\n{done.stdout}{done.stderr}")
    return done.stdout + done.stderr


def is_formed(container, words, size=len(NODES)):
    """Whether this status command reports `size` nodes and a leader."""
    code, output = container.run(words)
    # Exit code 3 reports a condition that needs attention, such as the state of this machine's disk.
    return code in (0, 3) and f" {size} of {size} node" in output


def kill(nodes):
    for node in nodes:
        node.main.kill()
        node.main.wait()


def image(programs):
    return Image(DEPLOY / "image/Dockerfile", DEPLOY.parent, programs.parent)


def compose(programs):
    file = DEPLOY / "compose/compose.yaml"
    check(sys.executable, "-m", "check_jsonschema", "--builtin-schema", "vendor.compose-spec", file)
    made = image(programs)
    folder = shutil.copytree(file.parent, WORK / "compose")
    project = Project(folder, yaml.safe_load(file.read_text()), made)
    # Simulates a first start that was interrupted.
    maker, words = project.container("certificates")
    part = "unanimo cert init --cluster demo --folder . && rm operator/tls.crt"
    code, output = maker.run([*words[:-1], part], project.services["certificates"]["working_dir"])
    assert code == 0, output
    # Compose runs this service again at each `up`.
    for _ in range(2):
        maker, words = project.container("certificates")
        code, output = maker.run(words, project.services["certificates"]["working_dir"])
        assert code == 0, output
    nodes = {name: project.container(name) for name in project.services if name.startswith("node-")}
    for container, words in nodes.values():
        container.start(words)
    for name, (container, _) in nodes.items():
        _, *probe = project.services[name]["healthcheck"]["test"]
        container.until("readiness", lambda: container.run(probe)[0] == 0)
        assert container.run(made.health)[0] == 0
    operator, _ = project.container("operator")
    status = [*project.services["operator"]["entrypoint"], "status", "node-1:7101"]
    container.until("the cluster", lambda: is_formed(operator, status))
    # Saves by rename, as editors do.
    (folder / "new.toml").write_text((folder / "node.toml").read_text() + "# changed\n")
    (folder / "new.toml").rename(folder / "node.toml")
    for node, _ in nodes.values():
        assert "# changed" in node.run(["cat", "/etc/unanimo/node.toml"])[1]
    restore_compose(project, [container for container, _ in nodes.values()], status)


def restore_compose(project, nodes, status):
    """The steps in README.md: all volumes of nodes are lost, and node-1 becomes the first node of another cluster."""
    operator, _ = project.container("operator", ["backups:/var/lib/unanimo"])
    backup = [*project.services["operator"]["entrypoint"], "backup", "/var/lib/unanimo/demo.backup"]
    nodes[0].until("a backup", lambda: operator.run([*backup, "--node", "node-1:7101"])[0] == 0)
    kill(nodes)
    shutil.rmtree(WORK / "volumes/node-1")
    maker, words = project.container("certificates")
    folder = project.services["certificates"]["working_dir"]
    code, output = maker.run([*words[:-1], "unanimo cert node 4 --folder ."], folder)
    assert code == 0, output
    service = project.services["node-1"]
    service["environment"] = {"UNANIMO_NODE": "4", "UNANIMO_PEERS": "4=node-1:7101"}
    (certificate,) = [volume for volume in service["volumes"] if isinstance(volume, dict)]
    certificate["volume"]["subpath"] = "node-4"
    first, words = project.container("node-1", ["backups:/backups:ro"])
    restore = ["restore", "/backups/demo.backup", "--config", "/etc/unanimo/node.toml"]
    code, output = first.run(project.image.entrypoint + restore)
    assert code == 0, output
    first.start(words)
    first.until("the restored cluster", lambda: is_formed(operator, status, 1))


def kubernetes(programs):
    folder = DEPLOY / "kubernetes"
    listed = yaml.safe_load((folder / "kustomization.yaml").read_text())["resources"]
    files = [folder / name for name in listed]
    assert {*files, folder / "kustomization.yaml"} == set(folder.glob("*.yaml"))
    recovery = folder / "recovery/pod.yaml"
    check(sys.executable, "-m", "kubernetes_validate", "--strict", *files, recovery, folder / "agent/deployment.yaml")
    certificates = make_certificates(programs)
    secrets = {f"unanimo-{node}": certificates / f"node-{node}" for node in NODES}
    pods = Pods([yaml.safe_load(file.read_text()) for file in files], secrets, image(programs))
    nodes = {name: pods.start(name) for name in pods.hosts}
    for name, node in nodes.items():
        node.until("readiness", lambda: answers(pods.readiness(name)))
        status = ["unanimo", "--certificates", f"/certificates/{name}", "status"]
        node.until("the cluster", lambda: is_formed(node, status))
    replace_a_lost_node(pods, nodes, programs / "unanimo", certificates)
    restore_kubernetes(pods, nodes, programs / "unanimo", certificates, yaml.safe_load(recovery.read_text()))


def replace_a_lost_node(pods, nodes, unanimo, certificates):
    """The steps in README.md: unanimo-2 has lost its volume, and becomes node 4."""
    nodes["unanimo-2"].main.kill()
    pods.delete_volume("unanimo-2", "data")
    check(unanimo, "cert", "node", "4", "--folder", certificates)
    pods.secrets["unanimo-2"] = certificates / "node-4"
    configuration = pods.configuration["unanimo"]
    configuration["peers"] = configuration["peers"].replace("2=", "4=")
    configuration["unanimo-2.toml"] = configuration["unanimo-2.toml"].replace("node = 2", "node = 4\njoin = true")
    node = nodes["unanimo-2"] = pods.start("unanimo-2")

    def change(words):
        """Tries each node, because leader hints have addresses that do not resolve here."""
        for name in ("unanimo-1", "unanimo-3"):
            place = ["--certificates", certificates / "operator", "--node", f"{pods.hosts[name].address}:7101"]
            if subprocess.run([unanimo, *words, *place], capture_output=True, check=False).returncode == 0:
                return True
        return False

    add = ["add-node", "--id", "4", "--address", "unanimo-2.unanimo:7101"]
    node.until("the addition", lambda: change(add))
    node.until("the removal", lambda: change(["remove-node", "--id", "2"]))
    node.until("readiness", lambda: answers(pods.readiness("unanimo-2")))
    status = ["unanimo", "--certificates", "/certificates/unanimo-2", "status"]
    node.until("the cluster", lambda: is_formed(node, status))


def restore_kubernetes(pods, nodes, unanimo, certificates, recovery):
    """The steps in README.md: the majority is lost, and unanimo-1 becomes the first node of another cluster."""
    backup = WORK / "demo.backup"

    def back_up():
        """Tries each node, because leader hints have addresses that do not resolve here."""
        for host in pods.hosts.values():
            place = ["--certificates", certificates / "operator", "--node", f"{host.address}:7101"]
            if subprocess.run([unanimo, "backup", backup, *place], capture_output=True, check=False).returncode == 0:
                return True
        return False

    nodes["unanimo-1"].until("a backup", back_up)
    kill(nodes.values())
    check(unanimo, "cert", "node", "5", "--folder", certificates)
    pods.secrets["unanimo-1"] = certificates / "node-5"
    configuration = pods.configuration["unanimo"]
    configuration["peers"] = "5=unanimo-1.unanimo:7101"
    configuration["unanimo-1.toml"] = configuration["unanimo-1.toml"].replace("node = 1", "node = 5")
    pod = pods.standalone(recovery)
    # Like `kubectl cp`, which writes as the user of the container.
    copy = shutil.copy(backup, pod.layers.path("/var/lib/unanimo"))
    os.chown(copy, *map(int, pod.user.split(":")))
    script = "cd /var/lib/unanimo; mv data lost; unanimo restore demo.backup --config /etc/unanimo/unanimo-1.toml"
    code, output = pod.run(["sh", "-c", script])
    assert code == 0, output
    node = pods.start("unanimo-1")
    status = ["unanimo", "--certificates", "/certificates/unanimo-1", "status"]
    node.until("the restored cluster", lambda: is_formed(node, status, 1))


def answers(url):
    try:
        return urllib.request.urlopen(url, timeout=5).status == 200
    except OSError:
        return False


def debian(programs):
    # Compression would take longer than all other steps.
    check(DEPLOY / "debian/build", programs, WORK, "-Znone")
    (package,) = WORK.glob("*.deb")
    installed = systemd.system()
    installed.mount(package, "/tmp/unanimo.deb")
    check("chroot", installed.root, "dpkg", "--force-unsafe-io", "--install", "/tmp/unanimo.deb")
    made = check("chroot", installed.root, "stat", "--format=%U %G %a", "/var/lib/unanimo")
    assert made == "unanimo unanimo 700\n", made
    warnings = check("chroot", installed.root, "systemd-analyze", "verify", "--man=no", "unanimo.service")
    # systemd-analyze exits with 0 even if it reports an unknown key.
    assert "unanimo" not in warnings, warnings
    hosts = {node: Host(f"node-{node}.internal") for node in NODES}
    certificates = make_certificates(programs)
    machines = []
    try:
        for node, host in hosts.items():
            machine = Machine(Layers(installed.changes), host, hosts.values())
            machine.boot("unanimo.service")
            machines.append(machine)
            machine.until("the unit's condition check", lambda: "ConditionPathExists" in machine.log())
            configure(machine, node, certificates / f"node-{node}")
        probe = ["bash", "-c", (DEPLOY / "image/probe").read_text(), "probe", "readyz"]
        status = ["unanimo", "--certificates", "/etc/unanimo/certificates", "status"]
        for machine in machines:
            machine.until("readiness", lambda: machine.run(probe)[0] == 0)
            machine.until("the cluster", lambda: is_formed(machine, status))
        reload = "set -e; id=$(systemctl show -p MainPID unanimo); systemctl reload unanimo; echo $id"
        code, process = machines[0].run(["sh", "-c", reload])
        assert code == 0, process
        machines[0].until("the reload", lambda: "configuration on SIGHUP" in machines[0].log())
        assert machines[0].run(["systemctl", "show", "-p", "MainPID", "unanimo"]) == (0, process)
        restore_debian(machines, certificates, programs / "unanimo")
        machines[0].until("the restored cluster", lambda: is_formed(machines[0], status, 1))
        recover_debian(machines[1], certificates, programs / "unanimo")
        machines[1].until("the recovered cluster", lambda: is_formed(machines[1], status, 1))
    except AssertionError:
        for machine in machines:
            print(machine.log())
        raise
    finally:
        for machine in machines:
            machine.stop()


def configure(machine, node, certificate):
    """The operator's steps in README.md after the installation."""
    script = f"""set -e
        cd /etc/unanimo
        cp node.toml.example node.toml
        cp -r {certificate}/. certificates
        chown -R unanimo certificates
        echo UNANIMO_NODE={node} >/etc/default/unanimo
        systemctl start unanimo"""
    machine.layers.mount(certificate, certificate)
    code, output = machine.run(["sh", "-c", script])
    assert code == 0, output


def restore_debian(machines, certificates, unanimo):
    """The steps in README.md: all disks are lost, and the first machine gets the first node of another cluster."""
    first = machines[0]
    operator = certificates / "operator"
    first.layers.mount(operator, operator)
    backup = ["unanimo", "--certificates", operator, "backup", "/root/demo.backup"]
    first.until("a backup", lambda: first.run(backup)[0] == 0)
    for machine in machines:
        code, output = machine.run(["systemctl", "disable", "--now", "unanimo"])
        assert code == 0, output
    check(unanimo, "cert", "node", "4", "--folder", certificates)
    # The restore must also work without this optional file of variables.
    first.layers.path("/etc/default/unanimo").unlink()
    text = (DEPLOY / "debian/node.toml").read_text().replace("node = 1", "node = 4")
    first.layers.path("/etc/unanimo/node.toml").write_text("[[peers]]".join(text.split("[[peers]]")[:2]))
    start_successor(first, certificates / "node-4", "find /var/lib/unanimo -mindepth 1 -delete", restore_command())


def recover_debian(machine, certificates, unanimo):
    """The steps in README.md: the data of node 2 remains, and its machine gets the first node of another cluster."""
    check(unanimo, "cert", "node", "5", "--folder", certificates)
    variables = "UNANIMO_NODE=5\nUNANIMO_PEERS=5=node-2.internal:7101\n"
    machine.layers.path("/etc/default/unanimo").write_text(variables)
    lost = (DEPLOY / "debian/node.toml").read_text().replace("node = 1", "node = 2", 1)
    lost = lost.replace('"/var/lib/unanimo"', '"/var/lib/unanimo-lost"')
    machine.layers.path("/root/lost.toml").write_text(lost)
    recover = restore_command().replace("restore demo.backup", "recover --from lost.toml --accept-loss")
    start_successor(machine, certificates / "node-5", "mv /var/lib/unanimo /var/lib/unanimo-lost", recover)


def restore_command():
    """The command in README.md, without sudo."""
    (command,) = re.findall("^sudo (sh -c .* unanimo restore .*)$", (DEPLOY / "README.md").read_text(), re.MULTILINE)
    return command


def start_successor(machine, certificate, make_room, make_data):
    """Replaces the data and the certificate of a machine, and starts its new node."""
    script = f"""set -e
        cd /etc/unanimo
        rm -r certificates
        cp -r {certificate}/. certificates
        chown -R unanimo certificates
        cd /root
        {make_room}
        {make_data}
        systemctl enable --now unanimo"""
    machine.layers.mount(certificate, certificate)
    code, output = machine.run(["sh", "-c", script])
    assert code == 0, output


def make_certificates(programs):
    folder = WORK / "certificates"
    check(programs / "unanimo", "cert", "init", "--cluster", "demo", "--folder", folder)
    return folder


def main():
    _, kind, unanimo = sys.argv
    if os.getpid() != 1:
        sys.exit(
            f"{__doc__}\nIt mounts over folders of this machine, so it has to be the first process of a namespace."
        )
    containers.prepare()
    programs = make_folder(WORK / "built/programs", 0, 0, 0o755)
    check("strip", "--strip-debug", "-o", programs / "unanimo", unanimo)
    # A placeholder for the package and the image, because these tests never run this program.
    for name in ("unanimo-agent", "unanimo-messages"):
        os.link(programs / "unanimo", programs / name)
    {"compose": compose, "kubernetes": kubernetes, "debian": debian}[kind](programs)


main()
