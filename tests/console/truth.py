"""The console says what will happen and what has happened, and each daily task can be finished in it."""

import http.server
import os
import re
import sys
import threading

from selenium.webdriver import Keys

import browser
import system
import walk

# Sends the form of the page as a first click does, whose answer the browser throws away.
FIRST_CLICK = """
const form = document.querySelector('main form.form');
const sent = fetch(form.action, {method: 'POST', body: new URLSearchParams(new FormData(form))});
if (arguments[0]) sent.then(() => arguments[1]()); else arguments[1]();
"""


def visit(console, noun, name):
    console.open(f"/show/{noun}/{system.row(noun, name)['id']}")


def shows(console, *texts, within="main"):
    said = " ".join(console.text(within).split())
    assert all(text in said for text in texts), f"{texts} is not all in: {said}"


def options(console, name):
    return [option.text for option in console.field(name).find_elements("tag name", "option")]


def tick(console, *names):
    for name in names:
        console.find(f"[aria-label='Select {name}']").click()


def add_volume(name, mib):
    system.scli(f"volume add --name {name} --size {mib}MiB")


def write(console, volume, *commands):
    system.scli(f"volume map {volume} --sdc sdc1")
    console.wait("the volume is served", lambda: system.is_served(volume))
    for command in commands:
        system.io(volume, command)
    system.scli(f"volume unmap {volume}")


def is_healthy(console):
    console.wait("all is well", lambda: not system.scli("alert list"), seconds=180)


def a_restore_names_the_volume_that_it_overwrites_and_what_is_lost(console):
    add_volume("src", 8)
    system.scli("snapshot add src --name src-a")
    system.scli("volume clone src-a --name work")
    system.scli("volume resize work --size 16MiB")
    visit(console, "volume", "src-a")
    console.press("Restore")
    assert options(console, "volume") == ["src", "work"], "only related volumes are offered"
    console.field("discard").click()
    console.fill(volume="work")
    shows(console, "work gets the content of src-a", "The present data of work is deleted for good", "shrinks from 16 MiB to 8 MiB")
    assert system.row("volume", "work")["size_bytes"] == 16 << 20, "nothing happens before the confirmation"
    console.check("confirmation")
    console.press("Back")
    assert console.field("discard").is_selected(), "the form keeps its values"
    console.fill()
    console.fill()
    assert console.text("h1") == "work" and system.row("volume", "work")["size_bytes"] == 8 << 20


def the_alert_of_a_disk_leads_to_that_disk(console):
    for server in ["sds1", "sds2"]:
        system.scli(f"device rename {server}-device1 --new-name device1")
    failing = next(disk for disk in system.scli("device list --host sds2"))
    size = os.path.getsize(failing["path"])

    def has_shrunk():
        os.truncate(failing["path"], size // 2)
        return system.scli(f"device show {failing['id']}")["error"]

    console.wait("the disk is seen to shrink", has_shrunk)
    os.truncate(failing["path"], size)
    console.open()
    console.wait("the disk has failed", lambda: "Use the disk again" in console.text(".problems"))
    console.press("device1", within=".problems")
    assert failing["id"] in console.browser.current_url and console.text("h1") == "device1 of sds2"
    console.press("Replace")
    shows(console, "Disk: device1 of sds2")
    console.open()
    console.press("Use the disk again")
    console.fill()
    is_healthy(console)


def several_objects_are_changed_all_or_not_at_all(console):
    console.open("/list/device")
    tick(console, "device1 of sds1", "device1 of sds2")
    console.press("Remove")
    console.fill()
    shows(console, "This was not done.")
    assert [disk["state"] for disk in system.scli("device list")] == ["normal"] * 3
    add_volume("spare", 8)
    console.open("/list/volume?sort=-name")
    tick(console, "spare", "demo")
    console.press("Remove")
    console.fill()
    shows(console, "This was not done.", "mapped")
    assert system.row("volume", "spare")


def the_removal_of_a_disk_names_its_consequences(console):
    visit(console, "device", "sds3-device1")
    console.press("Remove")
    console.fill()
    shows(console, "You can remove sds3-device1", "can then no longer rebuild", "copied to other disks first")
    assert not console.all(".notice.good")
    console.press("Back")
    console.field("force").click()
    console.fill()
    shows(console, "Nothing is copied first", "No data is lost with sds3-device1")
    assert "first" not in console.text("main form").replace("Nothing is copied first", "")


def space_is_counted_as_in_scli(console):
    add_volume("churn", 64)
    for number in range(1, 6):
        write(console, "churn", f"write -P {number} 0 16M")
        system.scli(f"snapshot add churn --name churn-{number}")
    visit(console, "volume", "churn")
    console.wait("the snapshots are measured", lambda: "Used 16 MiB of 64 MiB With snapshots 80 MiB" in " ".join(console.text().split()), seconds=180)
    shows(console, "48 MiB free")
    listed = system.row("volume", "churn")
    assert (listed["used_bytes"], listed["with_snapshots_bytes"]) == (16 << 20, 80 << 20)
    console.open("/list/volume?find=churn")
    shows(console, "25 %", "80 MiB")
    visit(console, "volume", "churn-1")
    console.press("Remove")
    shows(console, "That frees about 16 MiB")


def a_change_that_waits_for_servers_is_under_way(console):
    for server in ["sds2", "sds3"]:
        system.run("dev", "kill", server)
    visit(console, "volume", "demo")
    console.press("Unmap")
    with system.started("scli", "-o", "json", "snapshot", "add", "src") as snapshot:
        console.fill()
        assert '"under_way":true' in snapshot.communicate()[1] and snapshot.returncode == 5
    shows(console, "This is under way. Started, waiting for SDS sds")
    console.check("under-way")
    system.run("dev", "start", "all")
    console.press("Go on")
    console.wait("it is done", lambda: "Nothing is mapped" in console.text())
    is_healthy(console)


def a_form_that_is_sent_twice_takes_effect_once(console):
    def click_twice(waits, result, **fields):
        console.enter(**fields)
        console.browser.execute_async_script(FIRST_CLICK, waits)
        console.fill()
        shows(console, result)

    for name, waits in [("twice", True), ("at-once", False)]:
        console.open("/do/volume/add")
        click_twice(waits, "The volume was created", name=name, size="8", size_unit="MiB")
        console.press("Grow")
        click_twice(waits, "The volume was enlarged", size="16")
        console.press("Take snapshot")
        click_twice(waits, "The snapshot was taken")
        assert len(system.scli(f"snapshot list --volume {name}")) == 1
        console.press("Remove", within="[aria-label='Other actions']")
        console.fill()
        click_twice(waits, "Moved to the trash")
    console.open("/do/device/add")
    click_twice(False, "The disk was", sds="sds1", path=system.new_disk("sds1", "second", 1024))
    assert len(system.scli("device list --host sds1")) == 2
    console.open("/list/snapshot?find=twice")
    shows(console, "twice (in the trash)")


def the_end_of_maintenance_has_its_own_form(console):
    is_healthy(console)
    visit(console, "sds", "sds3")
    console.press("Maintenance")
    shows(console, "You can stop sds3")
    console.fill()
    shows(console, "Maintenance has started")
    console.press("End maintenance")
    assert console.text("h1") == "End maintenance" and "can stop" not in console.text() and not console.all("main .field")
    console.fill()
    shows(console, "Maintenance has ended")


def erasure_coding_is_estimated_and_switched_on(console):
    visit(console, "storage-pool", "pool1")
    console.press("Estimate savings")
    console.fill(erasure_coding="2+1")
    console.wait("the estimate is shown", lambda: "2+1" in console.text("[aria-label='Estimate of erasure coding']"))
    console.check("estimate")
    for scheme, more in [("2+1", ["accept_no_spare"]), ("off", [])]:
        console.press("Change")
        for name in more:
            console.field(name).click()
        console.fill(erasure_coding=scheme)
        assert (system.row("storage-pool", "pool1")["scheme"] or "off") == scheme, console.text()


def a_form_shows_present_values_and_keeps_the_change_of_another(console):
    system.scli("policy add --name nightly --every 1d --at 02:30 --keep 7")
    for noun, name, shown, theirs, mine, result in [
        ("storage-pool", "pool1", ("rebuild", "gentle"), "--rebuild fast", {"pack_after": "2h"}, {"rebuild": "fast", "pack_after": "2 h"}),
        ("policy", "nightly", ("at", "02:30"), "--at 03:00", {"keep_weekly": "4"}, {"schedule": "every 1d at 03:00 UTC", "keep_weekly": 4}),
    ]:
        visit(console, noun, name)
        console.press("Change")
        assert console.field(shown[0]).get_attribute("value") == shown[1] and "Default" not in [one.text for one in console.all("option")]
        system.scli(f"{noun} set {name} {theirs}")
        console.fill(**mine)
        shows(console, "Somebody else has changed it", f"is now {theirs.split()[1]}")
        console.fill()
        assert result.items() <= system.row(noun, name).items(), system.row(noun, name)
    visit(console, "volume", "src")
    console.press("Grow")
    console.fill()
    shows(console, "there is nothing to change")


class Refusing(http.server.BaseHTTPRequestHandler):
    """An S3 server that does not know the keys."""

    def refuse(self):
        self.send_error(403)

    do_GET = do_HEAD = do_PUT = do_POST = refuse

    def log_message(self, *_):
        pass


def add_stores(console):
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Refusing)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    keys = f"{system.DIRECTORY}/s3-keys"
    with open(os.open(keys, os.O_WRONLY | os.O_CREAT, 0o600), "w") as file:
        file.write(f"AWS_ENDPOINT_URL=http://127.0.0.1:{server.server_port}\nAWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=hush-hush\n")
    os.mkdir(f"{system.DIRECTORY}/nas")
    with open(f"{system.DIRECTORY}/sdc1.toml", "a") as file:
        file.write(f'\n[backup_stores.nas]\nurl = "file://{system.DIRECTORY}/nas"\n')
        file.write(f'[backup_stores.cloud]\nurl = "s3://bucket/ashlar"\nenvironment_file = "{keys}"\n')
    system.run("dev", "kill", "sdc1")
    system.run("dev", "start", "sdc1")
    system.scli("sdc allow-jobs sdc1")
    console.wait("the stores are checked", lambda: re.search(r"cloud\s+unreachable", console.text()) and "nas" in console.text("table"))
    assert "hush-hush" not in console.browser.page_source


def back_up(console, store, end):
    visit(console, "volume", "churn")
    console.press("Back up")
    console.fill(store=store)
    console.wait("the job ends", lambda: end in console.text(".head"), seconds=120)
    assert "The job has started" not in console.text()


def backups_are_made_listed_and_restored(console):
    console.open("/list/backup-store")
    shows(console, "There are none", "[backup_stores.nas]")
    add_stores(console)
    back_up(console, "cloud", "Failed")
    console.press("Cancel job")
    console.fill()
    back_up(console, "nas", "Done")
    write(console, "churn", "write -P 9 0 1M")
    console.press("churn")
    shows(console, "The newest in nas is of")
    base = console.browser.find_element("xpath", "//table//th[.//span[text()='Kept for backups']]/a")
    console.follow(base)
    console.press("Remove")
    shows(console, "The backups in nas stay")
    console.fill()
    visit(console, "volume", "churn")
    console.press("List or restore its backups")
    console.wait("the backup is listed", lambda: len(console.all("tbody tr")) == 1)
    backups = console.browser.current_url
    console.follow(console.find("tbody th a"))
    console.fill(name="restored")
    console.wait("it is restored", lambda: "Done" in console.text(".head"))
    write(console, "restored", "read -P 5 0 16M")
    console.browser.get(backups)
    console.follow(console.find("tbody th a"))
    console.field("replace").click()
    console.fill()
    shows(console, "churn gets back its content", "goes to the trash")
    console.fill()
    console.wait("it is replaced", lambda: "Done" in console.text(".head"))
    write(console, "churn", "read -P 5 0 16M")
    system.run("scli", "backup", "remove", system.scli("backup list --volume churn")[0]["id"], "--from", "nas")
    visit(console, "volume", "churn")
    console.wait("no backup is claimed", lambda: "Backup None." in " ".join(console.text().split()))


def a_volume_is_scheduled_and_the_store_of_its_policy_is_corrected(console):
    visit(console, "volume", "src")
    console.press("Schedule")
    console.fill(name="weekly", every="7d", keep="4", store="cloud")
    console.press("Change")
    console.fill(store="nas")
    assert {"store": "nas", "volumes": ["src"]}.items() <= system.row("policy", "weekly").items()
    visit(console, "volume", "src")
    console.press("Add to policy")
    assert options(console, "policy")[1:] == ["nightly"]
    console.fill()
    assert [policy["name"] for policy in system.scli("policy list --volume src --sort name")] == ["nightly", "weekly"]


def a_layout_is_changed(console):
    visit(console, "volume", "spare")
    console.press("Move")
    console.fill(layout="local")
    console.wait("the move is done", lambda: "Done" in console.text(".head"))
    assert system.row("volume", "spare")["layout"] == "local"


def lists_match_what_they_show(console):
    for number in range(1, 61):
        add_volume(f"v{number}", 1024 if number == 3 else 8)
    system.scli("volume label v9 --key tier --value gold")
    names = lambda: [link.text for link in console.all("tbody th a")]
    for query, found in [("find=27", ["v27"]), ("find=1+GiB", ["demo", "v3"]), ("label=tier%3Dgold", ["v9"])]:
        console.open(f"/list/volume?{query}")
        assert names() == found, names()
    assert [one["name"] for one in system.scli("volume list --label tier --storage-pool pool1")] == ["v9"]
    assert [one["size_bytes"] for one in system.scli("volume list --sort -size")[:3]] == [1 << 30, 1 << 30, 64 << 20]
    console.open("/list/volume?find=v5")
    tick(console, "v5", "v50")
    console.press("Take snapshot")
    console.fill(name="both")
    assert system.row("snapshot", "both-v5") and system.row("snapshot", "both-v50")


def the_keyboard_reaches_what_matters_at_once(console):
    hand, focus = browser.Keyboard(console.browser), lambda: console.browser.switch_to.active_element
    console.open("/list/volume")
    hand.press(console.find("tbody [type=checkbox]"))
    hand.keys(Keys.TAB, Keys.ENTER, Keys.TAB)
    assert focus().text == "Take snapshot", focus().text
    console.browser.execute_script("scrollTo(0, 0); document.querySelector('tbody th a').focus({preventScroll: true})")
    is_covered = "return document.activeElement.getBoundingClientRect().bottom > document.querySelector('#actions').getBoundingClientRect().top"
    for _ in range(60):
        hand.keys(Keys.TAB)
        assert not console.browser.execute_script(is_covered), focus().text
    console.open("/do/volume/add")
    console.wait("the first field has the focus", lambda: focus() == console.field("name"))
    console.fill(name="lower", size="much")
    console.wait("the wrong field has the focus", lambda: focus() == console.field("size"))


def a_phone_shows_every_column_and_no_page_is_wider(console):
    long = "w" * 31
    add_volume(long, 8)
    system.scli(f"snapshot add {long} --name {long[1:]}s --locked-for 1h")
    system.scli("sds maintenance sds3")
    console.resize(390, 800)
    for path, texts in [
        ("/list/snapshot", ["UTC"]),
        ("/list/event", ["Disconnected"]),
        ("/list/audit", ["admin", "done"]),
        ("/list/policy", ["03:00 UTC", "weekly"]),
        ("/list/sds", ["instant, until"]),
        ("/list/volume?find=www", ["normal"]),
        (f"/show/volume/{system.row('volume', long)['id']}", ["UTC", "Locked"]),
        (f"/show/volume/{system.row('volume', long[1:] + 's')['id']}", ["Nobody can remove"]),
        (f"/do/volume/remove?volume={long}", [long]),
    ]:
        console.open(path)
        shows(console, *texts)
        shows(console, "admin", within="header")
        assert console.browser.execute_script("return document.documentElement.scrollWidth") <= 390, path
    console.browser.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


def a_muted_alert_needs_no_attention_and_its_list_ends_the_mute(console):
    for alert in system.scli("alert list"):
        system.scli(f"alert mute {alert['code']} --for 1h")
    console.open()
    assert "need" not in console.text(".verdict"), console.text(".verdict")
    console.open("/list/alert")
    console.press("Unmute")
    console.fill()
    shows(console, "The mute was ended")
    system.scli("sds maintenance sds3 --end")


def a_long_rebuild_shows_its_progress(console):
    console.wait("all copies are there", lambda: system.row("storage-pool", "pool1")["degraded"] == 0)
    system.scli("storage-pool set pool1 --rebuild paused")
    disk = next(disk for disk in system.scli("device list --host sds1") if disk["name"] == "device1")
    system.scli(f"device remove {disk['id']}")
    console.open()
    console.wait("it is shown", lambda: "Disk device1 of sds1 is being emptied" in console.text("[aria-label=Copying]"))
    shows(console, "% of the copies are in place")
    system.scli(f"device keep {disk['id']}")
    system.scli("storage-pool set pool1 --rebuild fast")


def zones_and_fault_sets_list_their_servers(console):
    system.scli("fault-set add --name rack")
    system.scli("sds set-fault-set sds1 --fault-set rack")
    visit(console, "fault-set", "rack")
    shows(console, "sds1", within="[aria-label=Servers]")
    for zone, servers in [("room-a", ["sds1", "sds2"]), ("room-b", ["sds3"])]:
        console.open("/list/zone")
        console.press("Add hosts")
        for server in servers:
            console.find(f"[name=hosts][value='{system.row('sds', server)['id']}']").click()
        console.fill(name=zone)
        shows(console, *servers, within="[aria-label=Servers]")
    system.run("dev", "kill", "sds3")
    console.open("/storage")
    console.wait("the room is named", lambda: "room-b is offline" in console.text() and "sds3" not in console.text())
    console.check("zones")
    system.run("dev", "start", "sds3")


def a_page_and_a_form_outlast_a_change_of_the_leader(console):
    managers = system.scli("mdm list")
    console.root = system.address(next(one["name"] for one in managers if not one["leader"]))
    console.login("admin", system.password())
    console.open("/do/volume/add")
    form = console.browser.current_window_handle
    console.browser.switch_to.new_window("tab")
    console.open("/list/volume?find=late")
    leader = next(one["name"] for one in managers if one["leader"])
    system.run("dev", "kill", leader)
    add_volume("late", 8)
    console.wait("the list follows", lambda: console.all("tbody tr") and not console.find(".stale").is_displayed())
    console.browser.close()
    console.browser.switch_to.window(form)
    console.fill(name="later", size="8", size_unit="MiB")
    shows(console, "The volume was created")
    system.run("dev", "start", leader)


def add_all_kinds():
    """Objects of the kinds that the story has not made, and an account for each role."""
    system.scli("project add --name shop")
    system.scli("volume set-project src --project shop")
    system.scli("volume map src --sdc sdc1")
    system.scli("sdt add --name sdt1 --ip 127.0.0.1")
    system.scli("nvme-host add --name esx --nqn nqn.2014-08.org.example:esx")
    os.environ["ASHLAR_NEW_PASSWORD"] = walk.PASSWORD
    for role in walk.ROLES:
        system.scli(f"user add --name {role} --role {role}")
    system.scli("user add --name tenant --role configure --project shop")


def the_search_finds_every_kind(console):
    add_all_kinds()
    for name, kind in [("nightly", "Policies"), ("nas", "Backup stores"), ("shop", "Projects"), ("tenant", "Accounts"), ("room-a", "Zones")]:
        console.open(f"/search?name={name}")
        shows(console, name, within=f"[aria-label='{kind}']")


def each_role_finds_what_it_may_use(console):
    console.logout()
    console.login("monitor", "guessed")
    assert console.field("user").get_attribute("value") == "monitor", "a wrong password keeps the name"
    console.fill(password=walk.PASSWORD)
    console.press("monitor", within="header")
    console.press("Change password")
    shows(console, "Account: monitor")
    console.login("administrator", walk.PASSWORD)
    for title in ["Changes", "Accounts"]:
        console.press(title, within="nav.pages")
        shows(console, "admin")
    console.login("tenant", walk.PASSWORD)
    visit(console, "storage-pool", "pool1")
    assert "No disks" not in console.text()
    console.login("admin", system.password())


def no_form_has_an_id_or_an_option_and_no_link_ends_in_a_refusal(console):
    for account in [*walk.ROLES, "tenant"]:
        pages = walk.Walk(console.root, account, walk.PASSWORD)
        console.flaws += pages.run()
        print(f"console: {account} has {len(pages.visited)} kinds of pages", flush=True)
        if account == "superuser":
            console.flaws += pages.open_other_forms()
            console.pages = pages.visited


def every_page_fits_every_screen(console):
    for kind, path in console.pages.items():
        console.open(path.removeprefix("/console"))
        console.check("all" + re.sub(r"\W+", "-", kind.removeprefix("/console")))


STORY = [
    a_restore_names_the_volume_that_it_overwrites_and_what_is_lost,
    the_alert_of_a_disk_leads_to_that_disk,
    several_objects_are_changed_all_or_not_at_all,
    space_is_counted_as_in_scli,
    the_removal_of_a_disk_names_its_consequences,
    a_change_that_waits_for_servers_is_under_way,
    a_form_that_is_sent_twice_takes_effect_once,
    the_end_of_maintenance_has_its_own_form,
    erasure_coding_is_estimated_and_switched_on,
    a_form_shows_present_values_and_keeps_the_change_of_another,
    backups_are_made_listed_and_restored,
    a_volume_is_scheduled_and_the_store_of_its_policy_is_corrected,
    a_layout_is_changed,
    lists_match_what_they_show,
    the_keyboard_reaches_what_matters_at_once,
    a_phone_shows_every_column_and_no_page_is_wider,
    a_muted_alert_needs_no_attention_and_its_list_ends_the_mute,
    a_long_rebuild_shows_its_progress,
    a_page_and_a_form_outlast_a_change_of_the_leader,
    zones_and_fault_sets_list_their_servers,
    the_search_finds_every_kind,
    each_role_finds_what_it_may_use,
    no_form_has_an_id_or_an_option_and_no_link_ends_in_a_refusal,
]


def log_in(console):
    console.login("admin", system.password())


if __name__ == "__main__":
    pictures, axe, *more = sys.argv[1:]
    browser.play([log_in, *STORY, *([every_page_fits_every_screen] if more == ["all-pages"] else [])], pictures, axe)
