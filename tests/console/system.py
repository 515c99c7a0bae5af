"""The system that the console shows, reached with the command-line tools."""

import atexit
import contextlib
import json
import os
import re
import subprocess

DIRECTORY = os.environ["ASHLAR_DEV_DIR"]


def run(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def started(*command):
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def scli(line):
    return json.loads(run("scli", "--output", "json", *line.split()))


def row(noun, name):
    """The object with this name, or None."""
    return next((row for row in scli(f"{noun} list") if row["name"] == name), None)


def address(manager, directory=DIRECTORY):
    """Where a manager serves browsers."""
    with open(f"{directory}/{manager}.toml") as file:
        return "https://" + re.search(r'gateway_listen = "(.*)"', file.read())[1]


def password(directory=DIRECTORY):
    with open(f"{directory}/admin-password") as file:
        return file.read().strip()


@contextlib.contextmanager
def site(name):
    """The directory of another small system, with a replicator."""
    directory = f"{os.path.dirname(DIRECTORY)}/{name}"
    options = "--mdm 1 --sds 2 --devices 1 --placement-groups 16 --replicators --no-attach --detach"
    run("dev", "up", "--dir", directory, *options.split())
    try:
        yield directory
    finally:
        run("dev", "down", "--wipe", "--dir", directory)


def new_disk(server, name, mib):
    """The path of an empty file that a server can use as a disk."""
    path = f"{DIRECTORY}/{server}/{name}"
    with open(path, "wb") as file:
        file.truncate(mib << 20)
    return path


def plug_in(server, name, mib):
    """The path of a new blank disk of this host: a loop device."""
    path = run("/sbin/losetup", "--find", "--show", new_disk(server, name, mib)).strip()
    atexit.register(run, "/sbin/losetup", "--detach", path)
    return path


def nbd(volume):
    """The address of a volume that is mapped to the client."""
    return f"nbd+unix:///{volume}?socket={DIRECTORY}/run/sdc1-nbd.sock"


def is_served(volume):
    return subprocess.run(["qemu-img", "info", nbd(volume)], capture_output=True).returncode == 0


def io(volume, command):
    """Runs a command of qemu-io on a volume. It fails if a read finds another pattern."""
    run("qemu-io", "-f", "raw", "-c", command, nbd(volume))
