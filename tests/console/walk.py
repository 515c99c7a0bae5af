"""Follows every link that an account is offered. It changes nothing: it sends only forms that lead to a confirmation."""

import html.parser
import re
import ssl
import subprocess
import urllib.error
import urllib.parse
import urllib.request

ROLES = ["monitor", "configure", "administrator", "security", "superuser"]
PASSWORD = "the same for all roles"
REFUSALS = ["This account sees only", "may not see these", "does not exist any more", "There is no such page"]
# Objects of one kind differ in their state, and so in their links.
PAGES_OF_A_KIND = 4


class Page(html.parser.HTMLParser):
    """The links of a page, the text of its content outside commands, and what its form would send."""

    def __init__(self, text):
        super().__init__()
        self.links, self.words, self.fields, self.buttons, self.within = [], [], [], [], []
        self.select = self.selected = None
        self.feed(text)
        self.text = " ".join(" ".join(self.words).split())

    def handle_starttag(self, tag, attributes):
        own = dict(attributes)
        if tag in ["main", "code", "button"]:
            self.within.append(tag)
        if tag == "a" and "href" in own:
            self.links.append(own["href"])
        elif tag == "select":
            self.select = own["name"]
        elif tag == "option" and "selected" in own:
            self.fields.append((self.select, own["value"]))
        elif tag == "input" and own.get("name") == "selected":
            self.selected = self.selected or own["value"]
        elif tag == "input" and "value" in own and (own.get("type") not in ["checkbox", "radio"] or "checked" in own):
            self.fields.append((own["name"], own["value"]))
        elif "formaction" in own:
            self.links.append(f"{own['formaction']}?selected={self.selected}")

    def handle_endtag(self, tag):
        if self.within[-1:] == [tag]:
            self.within.pop()

    def handle_data(self, data):
        if "button" in self.within:
            self.buttons.append(data)
        # A whole command may have options and ids.
        if "main" in self.within and not ("code" in self.within and re.match(r"[a-z_]+ \S", data)):
            self.words.append(data)


class Walk:
    def __init__(self, root, account, password):
        # The certificate is that of the system which the test has made.
        https = urllib.request.HTTPSHandler(context=ssl._create_unverified_context())
        self.opener = urllib.request.build_opener(https, urllib.request.HTTPCookieProcessor(), urllib.request.ProxyHandler({}))
        self.root, self.account = root, account
        # The first page of each kind.
        self.visited = {}
        assert self.fetch("/console/login", [("user", account), ("password", password)])[0] == 200

    def fetch(self, path, fields=None):
        try:
            answer = self.opener.open(self.root + path, None if fields is None else urllib.parse.urlencode(fields).encode(), timeout=60)
        except urllib.error.HTTPError as error:
            answer = error
        with answer:
            return answer.status, Page(answer.read().decode())

    def flaws_of(self, path, status, page):
        found = [f"status {status}"] if status != 200 else []
        found += [refusal for refusal in REFUSALS if refusal in page.text]
        if "/do/" in path or "/list/" in path:
            found += re.findall(r".{0,40}\b[0-9a-f]{16}\b", page.text)
        if "/do/" in path:
            found += re.findall(r".{0,40}(?<![\w-])--[a-z].{0,20}", page.text)
        return [f"{self.account}, {path}: {flaw}" for flaw in found]

    def look_at(self, path):
        status, page = self.fetch(path)
        flaws = self.flaws_of(path, status, page)
        if "Continue" in page.buttons:
            status, confirmation = self.fetch(path.split("?")[0], page.fields)
            # The object may be in use, or a field may be empty.
            flaws += self.flaws_of(path + ", sent", 200 if status in [400, 409] else status, confirmation)
        return page, flaws

    def run(self):
        waiting, seen, counts, flaws = ["/console"], set(), {}, []
        while waiting:
            path = waiting.pop(0).split("#")[0]
            kind = re.sub(r"/[0-9a-f]{16}$", "", path.split("?")[0]) + ("-end" if "end=true" in path else "")
            is_same_page = re.search(r"[?&](sort|range|page|once)=", path)
            if not path.startswith("/console") or "/manual" in path or path in seen or is_same_page or counts.get(kind) == PAGES_OF_A_KIND:
                continue
            seen.add(path)
            counts[kind] = counts.get(kind, 0) + 1
            self.visited.setdefault(kind, path)
            page, found = self.look_at(path)
            flaws += found
            waiting += page.links
        return flaws

    def open_other_forms(self):
        """The forms to which no link leads in this state of the system."""
        listed = lambda *words: re.findall(r"^  ([a-z][a-z-]+) ", subprocess.run(["scli", *words, "--help"], capture_output=True, text=True).stdout, re.M)
        paths = [f"/console/do/{noun}/{verb}" for noun in listed() for verb in listed(noun)]
        others = [path for path in paths if path not in self.visited and self.fetch(path)[0] != 404]
        assert len(others) + sum("/do/" in kind for kind in self.visited) > 100, "the verbs of scli were not found"
        return [flaw for path in others for flaw in self.look_at(path)[1]]
