"""The console in Chromium, and two ways to operate it: by mouse and by keyboard."""

import re
import time

from selenium import webdriver
from selenium.common.exceptions import NoSuchElementException, StaleElementReferenceException
from selenium.webdriver import ActionChains, Keys
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By

import system

# The last one stays for the next steps.
SIZES = {"phone": (360, 780), "tablet": (820, 1100), "desk": (1400, 900)}
# More links, buttons and fields than any of the pages has.
TABS_MAX = 150


def start():
    """A browser. It does not know the system's certificate authority."""
    options = webdriver.ChromeOptions()
    options.binary_location = "/usr/bin/chromium"
    for option in ["headless=new", "no-sandbox", "ignore-certificate-errors", "disable-dev-shm-usage", "hide-scrollbars"]:
        options.add_argument("--" + option)
    browser = webdriver.Chrome(service=Service("/usr/bin/chromedriver"), options=options)
    browser.set_window_size(*SIZES["desk"])
    return browser


class Mouse:
    """Only clicks. Text is typed into the field that was clicked."""

    name = "mouse"

    def __init__(self, browser):
        self.browser = browser

    def press(self, element):
        element.click()

    def type(self, field, text):
        ActionChains(self.browser).click(field).click().click().send_keys(text).perform()

    def choose(self, select, text):
        select.find_element(By.XPATH, f"option[starts-with(., '{text}')]").click()

    def read(self, chart):
        """Points at the newest moment of a chart."""
        self.browser.execute_script("arguments[0].scrollIntoView({block: 'center'})", chart)
        ActionChains(self.browser).move_to_element(chart.find_elements(By.CSS_SELECTOR, ".moment")[-1]).perform()


class Keyboard:
    """Only presses keys. Every element is reached with Tab, and must show that it has the focus."""

    name = "keyboard"

    def __init__(self, browser):
        self.browser = browser

    def keys(self, *keys):
        ActionChains(self.browser, duration=0).send_keys(*keys).perform()

    def reach(self, element):
        for _ in range(TABS_MAX):
            if self.browser.switch_to.active_element == element:
                assert element.value_of_css_property("outline-style") != "none", f"the focus on {element.text} is invisible"
                return
            self.keys(Keys.TAB)
        raise AssertionError(f"Tab does not reach {element.get_attribute('outerHTML')}")

    def press(self, element):
        self.reach(element)
        self.keys(Keys.SPACE if element.tag_name == "input" else Keys.ENTER)

    def type(self, field, text):
        # Tab selects the field's text.
        self.reach(field)
        self.keys(text)

    choose = type

    def read(self, chart):
        self.reach(chart)
        self.keys(Keys.END)


class Console:
    def __init__(self, browser, pictures, axe):
        self.browser, self.pictures, self.axe = browser, pictures, axe
        self.root, self.hand = system.address("mdm1"), Mouse(browser)
        # What `check` has found. The story goes on, so that one run shows all of it.
        self.flaws = []

    def open(self, path=""):
        self.browser.get(f"{self.root}/console{path}")

    def find(self, what):
        return self.browser.find_element(By.CSS_SELECTOR, what)

    def all(self, what):
        return self.browser.find_elements(By.CSS_SELECTOR, what)

    def text(self, what="main"):
        return self.find(what).text

    def field(self, name):
        return self.find(f"main [name={name.replace('_', '-')}]")

    def follow(self, element):
        """Presses what leads to another page, and waits for that page."""
        self.browser.execute_script("window.isLeft = true")
        self.hand.press(element)
        is_there = "return !window.isLeft && document.readyState == 'complete'"
        self.wait("the next page", lambda: self.browser.execute_script(is_there))

    def press(self, name, within="main"):
        """Follows the first visible link or button with this text."""
        found = self.find(within).find_elements(By.XPATH, f".//*[self::a or self::button][normalize-space(text())='{name}']")
        visible = [element for element in found if element.is_displayed()]
        assert visible, f"no '{name}' in: {self.text(within)}"
        self.follow(visible[0])

    def enter(self, **fields):
        for name, value in fields.items():
            field = self.field(name)
            (self.hand.choose if field.tag_name == "select" else self.hand.type)(field, value)

    def suggestion(self, text):
        """Presses the button that fills in this."""
        self.hand.press(next(button for button in self.all("[data-fill]") if text in button.text))

    def fill(self, **fields):
        """Fills in a form and sends it."""
        self.enter(**fields)
        self.follow(self.find("main form.form button:not([type])"))

    def wait(self, what, holds, seconds=60):
        """Waits without reloading: the page refreshes itself."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            try:
                if holds():
                    return
            except (NoSuchElementException, StaleElementReferenceException):
                pass
            time.sleep(0.15)
        raise AssertionError(f"after {seconds} s still not so: {what}\n{self.text()}")

    def login(self, user, password):
        self.open("/login")
        self.fill(user=user, password=password)

    def logout(self):
        self.press("Log out", within="header")

    def resize(self, width, height):
        self.browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", dict(width=width, height=height, deviceScaleFactor=1, mobile=False))

    def check(self, name):
        """Checks that the page fits every size and passes axe, dark and light. A picture of each is kept."""
        with open(self.axe) as file:
            self.browser.execute_script(file.read())
        for scheme, audited in [("dark", "phone"), ("light", "desk")]:
            self.browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": [{"name": "prefers-color-scheme", "value": scheme}]})
            for size, (width, height) in SIZES.items():
                self.resize(width, height)
                wide, high = self.browser.execute_script("const all = document.documentElement; return [all.scrollWidth, all.scrollHeight]")
                self.resize(width, high)
                self.browser.save_screenshot(f"{self.pictures}/{name}-{size}-{scheme}.png")
                if wide > width:
                    self.flaws.append(f"{name}, {size}: {wide - width} pixels are beyond the edge")
                found = self.browser.execute_async_script("axe.run().then(arguments[0])")["violations"] if size == audited else []
                self.flaws += [f"{name}, {size}, {scheme}: {one['help']}: {[node['html'] for node in one['nodes']]}" for one in found]
        self.browser.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


def play(story, pictures, axe):
    """Carries out the steps of a story in one browser."""
    console = Console(start(), pictures, axe)
    try:
        for step in story:
            step(console)
            print(f"console: {step.__name__.replace('_', ' ')}", flush=True)
        # Refused forms and the killed manager are part of the story.
        is_expected = lambda message: re.search("status of (4..|503)|ERR_CONNECTION_(REFUSED|RESET|CLOSED)", message)
        said = [entry["message"] for entry in console.browser.get_log("browser") if not is_expected(entry["message"])]
        assert not said, f"the browser complains: {said}"
    except BaseException:
        console.browser.save_screenshot(f"{pictures}/failed.png")
        raise
    finally:
        console.browser.quit()
        print(*console.flaws, sep="\n")
    assert not console.flaws, "the pages have the flaws above"
    print(f"console: all of it worked; pictures are in {pictures}")
