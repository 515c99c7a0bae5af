"""Daily tasks. Each begins at the overview and uses only what the pages offer, with one hand: the mouse or the keyboard.

No task needs a name, a size or a path to be typed.
"""

import contextlib
import re
import subprocess

import system


def prepare(console, name):
    """A pool with one disk that is nearly full, and a volume with a snapshot. The volume has changed since."""
    system.scli(f"storage-pool add --name {name} --placement-groups 16")
    for server, disk, mib in [("sds1", f"{name}-a", 1024), ("sds2", f"{name}-b", 192)]:
        system.scli(f"device add --name {disk} --sds {server} --path {system.new_disk(server, disk, mib)} --storage-pool {name}")
    system.scli(f"volume add --name {name}-db --size 112MiB --storage-pool {name}")
    system.scli(f"volume map {name}-db --sdc sdc1")
    console.wait("the volume is served", lambda: system.is_served(f"{name}-db"))
    system.io(f"{name}-db", "write -P 1 0 104M")
    system.scli(f"snapshot add {name}-db --name {name}-monday")
    system.io(f"{name}-db", "write -P 2 0 1M")


@contextlib.contextmanager
def load(volume):
    """Reads a volume all the time."""
    with subprocess.Popen(["qemu-img", "bench", "-f", "raw", "-d", "1", "-c", "1000000000", "-s", "4k", system.nbd(volume)], stdout=subprocess.DEVNULL) as reader:
        try:
            yield
        finally:
            reader.kill()


def the_full_disk_is_found_and_replaced(console, name, check):
    path = system.plug_in("sds2", f"{name}-new", 1024)
    console.wait("the fullest disk is named", lambda: re.search(f"The fullest disk is {name}-b of sds2, at [89]. %", console.text()))
    console.press(f"{name}-b of sds2", within="[aria-label=Space]")
    assert "Nearly full" in console.text(".head") and f"{name}-db" in console.text("[aria-label='What it holds']"), console.text()
    check("disk")
    console.press("sds2", within=".crumbs")
    console.wait("the new disk is seen", lambda: f"{path}, 1 GiB" in console.text("[aria-label='Blank disks']"))
    check("server")
    console.press(f"{name}-b of sds2")
    console.press("Replace")
    console.suggestion(f"{path},")
    check("replace")
    console.fill()
    assert f"{name}-db" in console.text("main form"), "the confirmation names the volumes on the disk"
    console.fill()
    assert "The new disk is in use" in console.text(), console.text()
    console.wait("only the new disk is left", lambda: [disk["path"] for disk in system.scli("device list") if disk["storage_pool"] == name and disk["sds"] == "sds2"] == [path])


def a_volume_grows(console, name, _):
    console.press("Volumes", within="nav.pages")
    console.press(f"{name}-db")
    console.press("Grow")
    console.suggestion("224 MiB")
    console.fill()
    assert "of 224 MiB" in console.text("[aria-label=Space]"), console.text()
    assert system.row("volume", f"{name}-db")["size_bytes"] == 224 << 20


def a_snapshot_is_cloned_and_mapped(console, name, check):
    console.press("Volumes", within="nav.pages")
    console.press(f"{name}-db")
    console.press("Clone", within="table.tree")
    console.fill()
    assert console.text("h1") == f"{name}-monday-clone", console.text()
    console.press("Map to client")
    console.fill(sdc="sdc1")
    assert "sdc1" in console.text("[aria-label=Clients]"), console.text()
    console.wait("the clone is served", lambda: system.is_served(f"{name}-monday-clone"))
    system.io(f"{name}-monday-clone", "read -P 1 0 2M")


def the_cause_of_the_load_is_found(console, name, check):
    with load(f"{name}-db"):
        console.wait("the busiest volume is named", lambda: console.text("[aria-label='Busiest volumes'] tbody tr").startswith(f"{name}-db sdc1"))
        console.wait("the chart shows reads", lambda: re.match(r"Reads\s[1-9]", console.text(".chart .legend")))
        console.hand.read(console.find(".plot"))
        assert re.fullmatch(r"\d\d:\d\d: reads [\d.,]+, writes [\d.,]+", console.text(".chart .value")), console.text(".chart")
        check("overview")
        console.press(f"{name}-db", within="[aria-label='Busiest volumes']")
    assert any(re.search(r"median [\d.]+ ms, 99th percentile [\d.]+ ms", moment.get_attribute("textContent")) for moment in console.all(".moment"))
    check("volume")
    console.press("Week")
    assert "in the last week" in console.find(".plot").get_attribute("aria-label")


def do_all(console, hand, check):
    """`check` is called with the name of each page that is worth a picture."""
    usual, console.hand = console.hand, hand
    prepare(console, hand.name)
    for task in [the_full_disk_is_found_and_replaced, a_volume_grows, a_snapshot_is_cloned_and_mapped, the_cause_of_the_load_is_found]:
        console.open()
        task(console, hand.name, check)
        print(f"console: {task.__name__.replace('_', ' ')}, by {hand.name}", flush=True)
    console.hand = usual
