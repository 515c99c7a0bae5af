"""What an administrator does with the console, from the first login to the last logout."""

import re
import sys

from selenium.webdriver import ActionChains

import browser
import system
import tasks


def a_login_is_needed(console):
    console.open()
    assert "Password" in console.text(), "nothing is shown before a login"
    console.check("login")
    console.login("admin", "guessed")
    assert "Wrong user name or password" in console.text()
    console.login("admin", system.password())
    console.wait("the system is healthy", lambda: console.text("h1").endswith("is safe"))
    console.browser.get(console.root)
    assert console.browser.title.startswith("Overview"), "the bare address is the console's"
    console.browser.get(f"data:text/html,<a href='{console.root}/console/list/volume'>in a mail</a>")
    console.follow(console.find("a"))
    assert "Create volume" in console.text(), "a link from elsewhere shows its page"


def a_volume_is_created_mapped_and_snapshotted(console):
    console.press("Create volume")
    assert re.search(r"pool1\s+[\d.]+ GiB free", console.text(".choices")), "pools are offered with their free space"
    console.fill(name="first", size="nothing")
    assert "is not a size" in console.text(".wrong .error"), "the error is beside its field"
    console.check("form")
    console.fill(size="64", size_unit="MiB")
    console.press("Map to client")
    console.fill(sdc="sdc1")
    assert "sdc1" in console.text("[aria-label=Clients]")
    console.press("Label")
    console.fill(key="note", value="<b id=typed>bold</b>")
    console.find("details.panel summary").click()
    assert "note=<b id=typed>bold</b>" in console.text("dl.fields")
    assert not console.all("#typed"), "what users typed is text"
    console.press("Take snapshot")
    console.fill(name="before")
    assert "before" in console.text("table.tree")
    console.press("Unmap")
    assert "sdc1 loses first at once" in console.text(".effects"), "a dangerous action says what it will do"


def any_object_is_found_by_its_name(console):
    console.open("/settings")
    console.check("settings")
    console.find("header [type=search]").send_keys("DEVICE2\n")
    console.wait("the results are shown", lambda: "sds1-device2" in console.text())
    console.press("sds3-device2")
    console.press("sds3", within=".crumbs")
    assert console.text("h1") == "sds3"


def an_alert_leads_to_the_manual(console):
    console.follow(console.find(".problems a[href$='#sds_away']"))
    assert console.text(":target") == "sds_away", "the link leads to the alert's own heading"
    console.find("#mdbook-search-toggle").click()
    console.wait("the search opens", lambda: console.find("#mdbook-searchbar").is_displayed())
    console.find("#mdbook-searchbar").send_keys("replace disk")
    console.wait("the search finds the guide", lambda: console.all("#mdbook-searchresults a[href*='guides/replace-a-disk.html']"))
    console.open()


def a_dead_server_is_shown_first(console):
    console.open("/map")
    system.run("dev", "kill", "sds2")
    console.wait("the dead server is seen", lambda: console.text(".cards section").split()[:2] == ["sds2", "Disconnected"])
    console.check("storage")
    console.open()
    console.wait("the data is less safe", lambda: console.text("h1").endswith("is at risk") and "sds2" in console.text(".problems"))
    console.check("at-risk")
    console.press("Mute")
    console.fill(**{"for": "1h"})
    console.open()
    console.wait("the alert is muted", lambda: "Muted until" in console.text(".problems"))
    assert console.text("h1").endswith("is at risk")
    console.press("Unmute")
    console.fill()
    assert not any(alert["muted_until_s"] for alert in system.scli("alert list"))
    console.open()
    an_alert_leads_to_the_manual(console)
    system.run("dev", "start", "sds2")
    console.wait("all copies are there again", lambda: console.text("h1").endswith("is safe"))


def a_disk_is_added_and_another_removed(console):
    console.open("/storage")
    console.press("Add disk")
    console.fill(name="another", sds="sds2", path=system.new_disk("sds2", "another", 4096))
    console.press("Disks", within="nav.pages")
    console.press("sds2-device1")
    console.press("Remove")
    console.fill()
    console.fill()
    names = lambda: [link.text for link in console.all("tbody th a")]
    console.wait("the old disk is gone", lambda: "another of sds2" in names() and "sds2-device1" not in names())


def daily_tasks_need_only_a_mouse_or_only_a_keyboard(console):
    tasks.do_all(console, browser.Mouse(console.browser), console.check)
    tasks.do_all(console, browser.Keyboard(console.browser), lambda _: None)


def a_list_is_filtered_and_refreshed_while_somebody_types(console):
    console.open("/list/volume")
    console.check("list")
    names = lambda: [link.text for link in console.all("tbody th a")]
    console.enter(find="-d")
    console.wait("the list is filtered", lambda: names() == ["keyboard-db", "mouse-db"])
    system.scli("volume add --name late-db --size 8MiB --storage-pool pool1")
    console.wait("the new volume is listed", lambda: "late-db" in names())
    ActionChains(console.browser).send_keys("b").perform()
    assert console.field("find").get_attribute("value") == "-db", "the field keeps its text and the focus"
    for name in ["late-db", "mouse-db"]:
        console.find(f"[aria-label='Select {name}']").click()
    console.press("Take snapshot")
    console.fill()
    assert sorted(one["taken_of"] for one in system.scli("snapshot list"))[2:] == ["late-db", "mouse-db", "mouse-db"]

    console.open("/list/volume")
    console.find("details.menu summary").click()
    console.find("[name=column][value=id]").click()
    console.press("Show these")
    console.open("/list/volume")
    console.press("Size")
    assert "ID" in console.text("thead").split() and names()[0] == "demo", "columns are remembered, and rows are sorted"


def a_refresh_fetches_only_what_changed(console):
    console.open("/list/volume")
    sizes = "return ['navigation', 'resource'].map(kind => performance.getEntriesByType(kind).filter(one => one.name.includes('/list/'))[0]?.decodedBodySize)"
    console.wait("a refresh", lambda: console.browser.execute_script(sizes)[1])
    whole, refresh = console.browser.execute_script(sizes)
    assert refresh < whole, f"{refresh} of {whole} bytes"


def a_change_by_somebody_else_is_not_overwritten(console):
    console.press("late-db")
    console.press("Grow")
    system.scli("volume resize late-db --size 16MiB")
    console.fill(size="32")
    assert "Somebody else has changed it" in console.text() and system.row("volume", "late-db")["size_bytes"] == 16 << 20
    console.fill()
    assert system.row("volume", "late-db")["size_bytes"] == 32 << 20


def a_form_survives_the_end_of_its_session(console):
    console.press("Grow")
    console.browser.delete_cookie("ashlar-session")
    console.fill(size="2", size_unit="GiB")
    assert "Your session has expired" in console.text()
    console.fill(user="admin", password=system.password())
    console.fill()
    assert system.row("volume", "late-db")["size_bytes"] == 2 << 30


def another_manager_continues_with_the_history(console):
    leader = next(manager["name"] for manager in system.scli("mdm list") if manager["leader"])
    console.root = system.address(leader)
    console.login("admin", system.password())
    console.open("/list/volume")
    console.press("mouse-db")
    page = console.browser.current_url.removeprefix(console.root)
    system.run("dev", "kill", leader)
    console.wait("the page says where to continue", lambda: "Continue at" in console.text(".stale"))
    link = console.find(".stale a")
    console.root = link.get_attribute("data-origin")
    console.follow(link)
    if console.all("[name=password]"):
        console.fill(user="admin", password=system.password())
    has_reads = lambda: any(re.search(r"reads [1-9]", moment.get_attribute("textContent")) for moment in console.all(".moment"))
    console.wait("the same page, with the load from before", lambda: console.browser.current_url == console.root + page and has_reads())


def a_policy_is_created_and_a_job_is_followed(console):
    system.scli("volume clone first --name copy")
    console.open("/list/policy")
    console.press("Create policy")
    console.check("policy-form")
    console.fill(name="weekly", every="7d", keep="4", at="02:30")
    console.press("Add volume")
    console.fill(volume="copy")
    console.press("Run now")
    console.fill()
    assert "Every 7d at 02:30 UTC" in console.text(), console.text()
    console.check("policy")
    console.wait("the snapshot is taken", lambda: system.scli("policy show weekly")["pending"] == 0)
    console.press("copy")
    assert "weekly" in console.text("[aria-label=Space]") and "copy-1" in console.text("table.tree"), console.text()
    console.press("Flatten")
    console.fill()
    assert "scli sdc allow-jobs" in console.text(), "the refusal has its remedy"
    system.scli("sdc allow-jobs sdc1")
    console.fill()
    assert console.text("h1") == "Flatten of volume copy", console.text()
    console.wait("the job is done", lambda: "Done" in console.text(".head"))
    console.check("job")
    console.press("copy")
    assert "Flatten" not in console.text("[aria-label='Other actions']"), "it shares no data any more"
    for noun in ["job", "policy"]:
        console.open(f"/list/{noun}")
        console.check(f"{noun}-list")


def a_removed_volume_is_restored_from_the_trash(console):
    system.scli("volume add --name mistake --size 8MiB --storage-pool pool1")
    for action, result in [("Restore", "The volume was restored"), ("Delete for good", "There are none")]:
        system.scli("volume remove mistake --trash")
        console.open("/list/trash")
        console.press("mistake")
        console.press(action)
        console.fill()
        assert result in console.text("body"), console.text()


def only_what_a_role_may_do_is_offered(console):
    console.open("/do/user/add")
    console.fill(name="watcher", role="monitor", password="looks and no more")
    console.logout()
    console.login("watcher", "looks and no more")
    console.open("/list/volume")
    assert "first" in console.text() and "Create volume" not in console.text()
    console.open("/do/volume/add")
    console.fill(name="second")
    assert "Monitor" in console.text(".notice[role=alert]:not(.stale *)"), console.text()
    console.logout()
    console.open("/list/volume")
    assert "Password" in console.text()


def a_replication_group_is_created_and_fails_over(console):
    def visit(site):
        console.root = system.address("mdm1", site)
        console.login("admin", system.password(site))
        console.open("/list/replication")

    with system.site("a") as source, system.site("b") as target:
        system.run("dev", "peer", "--dir", source, target)
        visit(source)
        console.press("Add replication group")
        console.fill(name="shop")
        console.press("Add volume")
        console.fill()
        console.press("Take a cut now")
        console.fill()
        console.wait("the group has a recovery point", lambda: "Recovery point" in console.text())
        console.check("replication")
        for noun in ["replication", "peer"]:
            console.open(f"/list/{noun}")
            assert "site-b" in console.text(), console.text()
            console.check(f"{noun}-list")

        system.run("dev", "kill", "--dir", source, "all")
        visit(target)
        console.press("shop")
        console.press("Fail over")
        console.fill()
        assert "Later writes at site-a would be missing" in console.text(), console.text()
        console.fill()
        console.wait("the group has failed over", lambda: "Failed over" in console.text(".head"))
        console.open()


STORY = [
    a_login_is_needed,
    a_volume_is_created_mapped_and_snapshotted,
    any_object_is_found_by_its_name,
    a_dead_server_is_shown_first,
    a_disk_is_added_and_another_removed,
    daily_tasks_need_only_a_mouse_or_only_a_keyboard,
    a_list_is_filtered_and_refreshed_while_somebody_types,
    a_refresh_fetches_only_what_changed,
    a_change_by_somebody_else_is_not_overwritten,
    a_form_survives_the_end_of_its_session,
    another_manager_continues_with_the_history,
    a_policy_is_created_and_a_job_is_followed,
    a_removed_volume_is_restored_from_the_trash,
    only_what_a_role_may_do_is_offered,
    a_replication_group_is_created_and_fails_over,
]


if __name__ == "__main__":
    browser.play(STORY, *sys.argv[1:])
