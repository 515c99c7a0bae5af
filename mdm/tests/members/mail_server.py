"""Runs Debian's aiosmtpd in the current folder: mail_server.py HOST:PORT starttls|tls|none [EXCLUDED_MECHANISM]

Adds a line of JSON to the file `mails` for each mail, and to `logins` for each attempt to log in.
"""

import asyncio
import email
import email.policy
import json
import ssl
import sys

from aiosmtpd.smtp import SMTP, AuthResult


def record(name, value):
    with open(name, "a", encoding="utf-8") as file:
        file.write(json.dumps(value) + "\n")


def authenticate(_server, _session, _envelope, mechanism, login):
    record("logins", mechanism)
    if (login.login, login.password.decode()) == (b"ashlar", "s3cret wörd"):
        return AuthResult(success=True)
    # A careless server, which repeats the password.
    return AuthResult(success=False, handled=False, message=f"535 5.7.8 {login.password!r} is wrong")


class Mailbox:
    deferrals = 2

    async def handle_RCPT(self, _server, _session, envelope, address, _options):
        if address.startswith("gone@"):
            return "550 5.1.1 No such user"
        if address.startswith("late@") and Mailbox.deferrals:
            Mailbox.deferrals -= 1
            return "451 4.7.1 Try again later"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _server, _session, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.strict)
        if any(header.defects for header in mail.values()):
            return "554 5.6.0 Malformed header"
        record("mails", {"to": envelope.rcpt_tos, "subject": mail["Subject"], "body": mail.get_content()})
        return "250 OK"


async def serve(address, security, *excluded):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("certificate.pem", "key.pem")

    def session():
        return SMTP(
            Mailbox(),
            hostname="mail.example.org",
            tls_context=tls if security == "starttls" else None,
            authenticator=authenticate,
            auth_required=security != "none",
            auth_require_tls=security == "starttls",
            auth_exclude_mechanism=excluded,
        )

    host, port = address.split(":")
    loop = asyncio.get_running_loop()
    server = await loop.create_server(session, host, int(port), ssl=tls if security == "tls" else None)
    print("ready", flush=True)
    await server.serve_forever()


asyncio.run(serve(*sys.argv[1:]))
