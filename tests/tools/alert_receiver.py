"""A mail server and a webhook on loopback, which append each message to a file as one line of JSON.

Usage: alert_receiver.py NODE DIRECTORY

SMTP is on port 2525, HTTP on 8080 and HTTPS on 8443, with DIRECTORY/cert.pem and key.pem. The messages go to DIRECTORY/messages.
While DIRECTORY/refuse-NODE exists, all of them are refused.
"""

import email
import email.policy
import json
import ssl
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import SMTP, Envelope, Session

NODE = sys.argv[1]
DIRECTORY = Path(sys.argv[2])
REFUSE = DIRECTORY / f"refuse-{NODE}"


def record(**fields: object) -> None:
    with (DIRECTORY / "messages").open("a") as file:
        file.write(json.dumps({"receiver": NODE, **fields}) + "\n")


class Mail:
    async def handle_DATA(self, _server: SMTP, _session: Session, envelope: Envelope) -> str:  # noqa: N802
        if REFUSE.exists():
            return f"451 no room for {envelope.rcpt_tos[0]}"
        mail = email.message_from_bytes(envelope.original_content or b"", policy=email.policy.default)
        record(
            channel="mail",
            sender=envelope.mail_from,
            to=envelope.rcpt_tos,
            headers=mail.keys(),
            summary=str(mail["Subject"]),
            text=mail.get_content().replace("\r\n", "\n"),
        )
        return "250 OK"


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if REFUSE.exists():
            # Real servers quote the path too.
            self.send_error(503, self.path)
            return
        record(channel="webhook", path=self.path, authorization=self.headers["Authorization"], **body)
        self.send_response(204)
        self.end_headers()


def main() -> None:
    Controller(Mail(), hostname="127.0.0.1", port=2525, server_hostname=NODE, ready_timeout=60).start()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(DIRECTORY / "cert.pem", DIRECTORY / "key.pem")
    plain, secure = (ThreadingHTTPServer(("127.0.0.1", port), Webhook) for port in (8080, 8443))
    secure.socket = context.wrap_socket(secure.socket, server_side=True)
    threading.Thread(target=secure.serve_forever, daemon=True).start()
    print("ready", flush=True)
    plain.serve_forever()


main()
