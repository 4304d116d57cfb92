"""Starts a member of etcd, which is Patroni's distributed configuration store (DCS).

A member with an empty volume replaces its predecessor. A new etcd cluster forms only if all members are empty.
"""

import hashlib
import http.server
import json
import os
import ssl
import subprocess
import threading
import time
import urllib.request
from pathlib import Path

MEMBERS = ["db-etcd-0", "db-etcd-1", "db-etcd-2"]
CLIENT_PORT, PEER_PORT = 2379, 2380
DATA = Path("/var/lib/postgresql/data/etcd")
CERTIFICATE, KEY = "/dev/shm/etcd.crt", "/dev/shm/etcd.key"

# In the PKCS #8 format, these bytes precede the 32 bytes of an Ed25519 key (RFC 8410).
ED25519_PREFIX = bytes.fromhex("302e020100300506032b657004220420")


def write_certificate():
    """Derives the one certificate that all members and clients present and trust from the secret db-etcd-key.

    Ed25519 signatures are deterministic, so every holder of the secret computes the same certificate.
    """
    key = ED25519_PREFIX + hashlib.sha256(os.environb[b"DCS_KEY"]).digest()
    subprocess.run(["openssl", "pkey", "-inform", "DER", "-out", KEY], input=key, check=True)

    names = ",".join(f"DNS:{member}" for member in MEMBERS)
    request = f"""openssl req -x509 -config /dev/null -key {KEY} -out {CERTIFICATE} -subj /O=db-etcd
        -set_serial 1 -not_before 20000101000000Z -not_after 99991231235959Z
        -addext subjectKeyIdentifier=hash -addext subjectAltName={names},IP:127.0.0.1"""
    subprocess.run(request.split(), check=True)


def tls_context(protocol):
    context = ssl.SSLContext(protocol)
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(CERTIFICATE, KEY)
    context.load_verify_locations(CERTIFICATE)
    return context


def etcdctl(*arguments):
    endpoints = ",".join(f"https://{member}:{CLIENT_PORT}" for member in MEMBERS)
    options = [f"--endpoints={endpoints}", f"--cacert={CERTIFICATE}", f"--cert={CERTIFICATE}", f"--key={KEY}"]

    result = subprocess.run(["etcdctl", *options, *arguments], capture_output=True, text=True)
    if result.returncode != 0:
        cause = result.stderr.strip().rpartition("\n")[2]
        raise ConnectionError(f"a request to etcd failed: {cause}; see `minijob status db-etcd`")
    return result.stdout.strip()


def peer_url(member):
    return f"https://{member}:{PEER_PORT}"


class EmptyMember(http.server.BaseHTTPRequestHandler):
    """Answers in place of etcd, so that the peers can distinguish an empty member from an unreachable one."""

    def do_GET(self):
        self.send_response(200 if self.path == "/members?probe" else 503)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"[]")

    def log_message(self, *_):
        pass


def answer_as_empty():
    server = http.server.ThreadingHTTPServer(("", PEER_PORT), EmptyMember)
    context = tls_context(ssl.PROTOCOL_TLS_SERVER)
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def is_empty(peer):
    context = tls_context(ssl.PROTOCOL_TLS_CLIENT)
    with urllib.request.urlopen(f"{peer_url(peer)}/members?probe", timeout=3, context=context) as response:
        # A member gets its client URLs when it is first part of a quorum.
        return not any(member.get("clientURLs") for member in json.load(response))


def replace_predecessor(name):
    """Registers a new member ID, because Raft is unsafe if a member returns without its log."""
    for member in json.loads(etcdctl("member", "list", "--write-out=json"))["members"]:
        if member["peerURLs"] == [peer_url(name)]:
            if not member.get("clientURLs"):
                return
            etcdctl("member", "remove", f"{member['ID']:x}")

    etcdctl("member", "add", name, f"--peer-urls={peer_url(name)}")


def prepare_empty_member(name):
    """Waits until the member may start, and returns its --initial-cluster-state."""
    answer_as_empty()
    while True:
        try:
            if all(is_empty(peer) for peer in MEMBERS if peer != name):
                return "new"
            replace_predecessor(name)
            return "existing"
        except OSError as error:
            print(f"{name} is empty, and waits for both other members: {error}", flush=True)
            time.sleep(1)


def serve():
    name = MEMBERS[int(os.environ["MINIJOB_ALLOC_INDEX"])]
    write_certificate()
    state = "existing" if (DATA / "member/wal").exists() else prepare_empty_member(name)

    # A connection by service name does not show the peer's address, so etcd cannot verify that address.
    cluster = ",".join(f"{member}={peer_url(member)}" for member in MEMBERS)
    command = f"""etcd --name={name} --data-dir={DATA} --auto-compaction-retention=1h --log-level=warn
        --initial-cluster={cluster} --initial-cluster-state={state}
        --listen-client-urls=https://0.0.0.0:{CLIENT_PORT} --advertise-client-urls=https://{name}:{CLIENT_PORT}
        --client-cert-auth --trusted-ca-file={CERTIFICATE} --cert-file={CERTIFICATE} --key-file={KEY}
        --listen-peer-urls=https://0.0.0.0:{PEER_PORT} --initial-advertise-peer-urls={peer_url(name)}
        --peer-client-cert-auth --peer-trusted-ca-file={CERTIFICATE} --peer-cert-file={CERTIFICATE}
        --peer-key-file={KEY} --experimental-peer-skip-client-san-verification"""
    os.execvp("etcd", command.split())


if __name__ == "__main__":
    serve()
