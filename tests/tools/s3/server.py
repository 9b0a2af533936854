"""An S3 server with the bucket `vault`, behind a proxy that injects faults. Run it in a network namespace of its own.

Usage: server.py moto|seaweedfs|minio|ceph DIRECTORY [ADDRESS]
The proxy listens on 127.0.0.1:9000, and with the certificate in DIRECTORY on 9443. With ADDRESS, it listens only on ADDRESS:9000.
Each line of standard input is a command of `perform`, and gets one line of output. The server ends with its input.
"""

import base64
import hashlib
import http.client
import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import threading
import time
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import boto3
import botocore.awsrequest
import botocore.exceptions

HOST, BACKEND_PORT, BUCKET = "127.0.0.1", 8333, "vault"
KEY, SECRET = "KEYOFTHETESTS0123456", "secret/of+the-tests"
KIND, DIRECTORY = sys.argv[1], Path(sys.argv[2])
PAGE_KEYS = 2 if KIND == "moto" else 1000
PROGRAMS = Path(__file__).resolve().parents[3] / "target/s3" / KIND / "bin"

# The pending faults, each with the pattern of the one request that gets it.
faults: list[tuple[str, str]] = []
requests: list[str] = []
children: list[subprocess.Popen[bytes]] = []
mutex, released = threading.Lock(), threading.Event()


class Proxy(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_: object) -> None:
        pass

    def take_fault(self) -> str:
        line = f"{self.command} {self.path} {self.headers.get('Range', '')}"
        with mutex:
            requests.append(line)
            index = next((index for index, (_, pattern) in enumerate(faults) if re.search(pattern, line)), None)
            return "" if index is None else faults.pop(index)[0]

    def relay(self) -> None:
        fault, length = self.take_fault(), int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(length // 2 if fault == "cut-request" else length)
        self.close_connection = fault.startswith(("cut-", "lose-")) or len(body) < length
        if fault == "cut-request" or len(body) < length:
            return
        if fault == "hold":
            released.wait()
        if fault.isdigit():
            status, headers = int(fault), [("Location", f"http://{HOST}:9000/redirected")]
            reply = f"<Error><Code>Injected</Code><Message>{KEY} {SECRET}</Message></Error>".encode()
        else:
            backend = http.client.HTTPConnection(HOST, BACKEND_PORT)
            backend.request(self.command, self.path, body, dict(self.headers))
            response = backend.getresponse()
            status, headers, reply = response.status, response.getheaders(), response.read()
            backend.close()
        if fault == "lose-reply":
            return
        if fault == "garble":
            reply = bytes(len(reply))
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("connection", "content-length", "transfer-encoding"):
                self.send_header(name, value)
        spaces = 50 if fault == "white-space" else 0
        self.send_header("Content-Length", str(spaces + len(reply)))
        self.end_headers()
        for _ in range(spaces):
            self.wfile.write(b" ")
            time.sleep(0.25)
        self.wfile.write(reply[: len(reply) // 2] if fault == "cut-reply" else reply)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = relay


def start_moto() -> None:
    os.environ["MOTO_S3_DEFAULT_MAX_KEYS"] = str(PAGE_KEYS)
    from moto.moto_server.werkzeug_app import create_backend_app
    from werkzeug.serving import make_server

    threading.Thread(target=make_server(HOST, BACKEND_PORT, create_backend_app("s3")).serve_forever, daemon=True).start()


def spawn(program: str | Path, arguments: str) -> None:
    children.append(subprocess.Popen([program, *arguments.split()], cwd=DIRECTORY, stdin=subprocess.DEVNULL, stdout=sys.stderr))


def run(line: str) -> None:
    subprocess.run(line.split(), cwd=DIRECTORY, stdin=subprocess.DEVNULL, stdout=sys.stderr, check=True, timeout=300)


def start_seaweedfs() -> None:
    os.environ["WEED_MASTER_VOLUME_GROWTH_COPY_1"] = "1"
    identity = {"name": "tests", "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin"]}
    (DIRECTORY / "users.json").write_text(json.dumps({"identities": [identity]}))
    options = f"""-dir=. -ip={HOST} -ip.bind={HOST} -master.telemetry=false -master.volumeSizeLimitMB=64 -volume.max=100
        -volume.minFreeSpace=0 -filer.localSocket=filer.sock -s3 -s3.config=users.json -s3.localSocket=s3.sock -s3.port.iceberg=0"""
    spawn(PROGRAMS / "weed", f"-logtostderr server {options}")


def start_minio() -> None:
    os.environ.update(MINIO_ROOT_USER=KEY, MINIO_ROOT_PASSWORD=SECRET, MINIO_BROWSER="off", MINIO_UPDATE="off")
    spawn(PROGRAMS / "minio", f"server --quiet --address {HOST}:{BACKEND_PORT} minio")


def start_ceph() -> None:
    """Starts a monitor, one OSD in memory, and the gateway."""
    if not all(shutil.which(program) for program in ("ceph-mon", "ceph-osd", "radosgw")):
        sys.exit("Ceph is missing; install Debian's packages ceph-mon, ceph-osd and radosgw")
    cluster, osd, monitor = uuid.uuid4(), uuid.uuid4(), f"v2:{HOST}:3300"
    os.environ["CEPH_CONF"] = str(DIRECTORY / "ceph.conf")
    (DIRECTORY / "ceph.conf").write_text(f"""[global]
fsid = {cluster}
mon host = {monitor}
public addr = {HOST}
auth cluster required = none
auth service required = none
auth client required = none
# The gateway's default needs authentication.
ms mon client mode = crc
run dir = {DIRECTORY}
crash dir = {DIRECTORY}
log file = {DIRECTORY}/$name.log
mon cluster log file = {DIRECTORY}/cluster.log
mon data = {DIRECTORY}/mon
mon data avail crit = 1
osd data = {DIRECTORY}/osd
osd objectstore = memstore
osd crush chooseleaf type = 0
osd pool default size = 1
osd pool default pg num = 4
rgw data = {DIRECTORY}
rgw frontends = beast endpoint={HOST}:{BACKEND_PORT}
rgw thread pool size = 8
""")
    (DIRECTORY / "osd").mkdir()
    run(f"monmaptool --create --fsid {cluster} --addv a [{monitor}] monmap")
    run("ceph-mon -i a --mkfs --monmap monmap")
    spawn("ceph-mon", "-f -i a")
    run(f"/usr/bin/python3 -E /usr/bin/ceph osd new {osd} 0")
    run(f"ceph-osd -i 0 --mkfs --osd-uuid {osd}")
    spawn("ceph-osd", "-f -i 0")
    run(f"radosgw-admin user create --uid tests --display-name tests --access-key {KEY} --secret-key {SECRET}")
    spawn("radosgw", "-f")


def start_proxies() -> None:
    if len(sys.argv) > 3:
        threading.Thread(target=ThreadingHTTPServer((sys.argv[3], 9000), Proxy).serve_forever, daemon=True).start()
        return
    plain, secure = (ThreadingHTTPServer((HOST, port), Proxy) for port in (9000, 9443))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(DIRECTORY / "cert.pem", DIRECTORY / "key.pem")
    secure.socket = context.wrap_socket(secure.socket, server_side=True)
    for server in (plain, secure):
        threading.Thread(target=server.serve_forever, daemon=True).start()


s3 = boto3.client("s3", "us-east-1", endpoint_url=f"http://{HOST}:{BACKEND_PORT}", aws_access_key_id=KEY, aws_secret_access_key=SECRET)


def create_bucket() -> None:
    deadline = time.monotonic() + 120
    while True:
        try:
            s3.create_bucket(Bucket=BUCKET)
            return
        except s3.exceptions.BucketAlreadyExists:
            return
        except (botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


def add_md5(request: botocore.awsrequest.AWSRequest, **_: object) -> None:
    """Ceph and MinIO need this header, which boto3 no longer sends."""
    request.headers["Content-MD5"] = base64.b64encode(hashlib.md5(request.body).digest()).decode()


def keys() -> list[str]:
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, MaxKeys=1000)
    return sorted(item["Key"] for page in pages for item in page.get("Contents", []) if "/-" not in item["Key"])


def perform(command: list[str]) -> list[str]:
    match command:
        case ["fault", fault, pattern]:
            released.clear()
            faults.append((fault, pattern))
        case ["faults"]:
            return [str(fault) for fault in faults]
        case ["release"]:
            released.set()
        case ["requests"]:
            return requests
        case ["keys"]:
            return keys()
        case ["uploads"]:
            return sorted(item["Key"] for item in s3.list_multipart_uploads(Bucket=BUCKET).get("Uploads", []))
        case ["start-upload", key]:
            s3.create_multipart_upload(Bucket=BUCKET, Key=key)
        case ["put", key, text]:
            s3.put_object(Bucket=BUCKET, Key=key, Body=text.encode())
        case ["fill-page", prefix]:
            for number in range(PAGE_KEYS):
                s3.put_object(Bucket=BUCKET, Key=f"{prefix}/-{number}", Body=b"")
        case ["versioning"]:
            s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
        case ["delete", prefix]:
            for key in keys():
                if key.startswith(prefix):
                    s3.delete_object(Bucket=BUCKET, Key=key)
        case ["expire", days]:
            rule = {"ID": "old", "Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": {"Days": int(days)}}
            s3.meta.events.register("before-sign.s3.PutBucketLifecycleConfiguration", add_md5)
            s3.put_bucket_lifecycle_configuration(Bucket=BUCKET, LifecycleConfiguration={"Rules": [rule]})
        case ["download"]:
            for key in keys():
                (DIRECTORY / BUCKET / key).parent.mkdir(parents=True, exist_ok=True)
                (DIRECTORY / BUCKET / key).write_bytes(s3.get_object(Bucket=BUCKET, Key=key)["Body"].read())
        case ["upload"]:
            for path in filter(Path.is_file, (DIRECTORY / BUCKET).rglob("*")):
                s3.put_object(Bucket=BUCKET, Key=str(path.relative_to(DIRECTORY / BUCKET)), Body=path.read_bytes())
        case _:
            raise ValueError(command)
    return []


def main() -> None:
    try:
        {"moto": start_moto, "seaweedfs": start_seaweedfs, "minio": start_minio, "ceph": start_ceph}[KIND]()
        start_proxies()
        create_bucket()
        for line in sys.stdin:
            print(" ".join(perform(line.strip().split(" ", 2))), flush=True)
    finally:
        for child in children:
            child.kill()
            child.wait()


main()
